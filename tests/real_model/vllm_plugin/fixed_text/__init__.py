"""A plugin that runs vLLM without a GPU. vLLM finds it by the `dist-info` beside this folder, if both are on the PYTHONPATH.

Only the worker is replaced. The HTTP server, the templates, the tokenizer and the scheduler are vLLM's own.
"""


def platform():
    return "fixed_text.platform.FixedTextPlatform"


def start_quickly():
    """vLLM starts new interpreters to protect the state of a GPU. Each would import it again, which is slow."""
    from vllm.model_executor.models import registry
    from vllm.utils import system_utils

    registry._run_in_subprocess = lambda function: function()
    system_utils._maybe_force_spawn = lambda: None
