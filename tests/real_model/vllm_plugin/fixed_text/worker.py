"""A worker that writes TEXT, and goes on from the part of it that ends the prompt. After any other part it writes WRONG.

It stands still while the file exists that the variable HOLD_FILE names.
"""

import os
import time
from dataclasses import dataclass

import torch
from tokenizers import Tokenizer
from vllm.v1.core.single_type_kv_cache_manager import FullAttentionManager
from vllm.v1.kv_cache_interface import AttentionSpec
from vllm.v1.outputs import ModelRunnerOutput
from vllm.v1.worker.worker_base import CompilationTimes, WorkerBase

FIRST_WORD = "First"
TEXT = FIRST_WORD + "".join(f" comes day {day} of the river.\nThen" for day in range(1, 30))
STEP_SECONDS = 0.02


@dataclass
class Run:
    tokens: int
    text: str


class FixedTextWorker(WorkerBase):
    def init_device(self):
        self.device = torch.device("cpu")
        self.tokenizer = Tokenizer.from_file(f"{self.model_config.tokenizer}/tokenizer.json")
        self.runs = {}
        self.has_read_prompt = {}

    def get_kv_cache_layer_configs(self):
        size = self.cache_config.block_size
        spec = AttentionSpec(block_size=size, num_kv_heads=1, head_size=64, head_size_v=64, dtype=torch.float16)
        return {"layer": FullAttentionManager.layer_config(spec)}

    def get_supported_kv_cache_layouts(self):
        return ["LBHNC"]

    def determine_available_memory(self):
        return 50_000_000

    def compile_or_warm_up_model(self):
        return CompilationTimes(0, 0)

    def get_supported_tasks(self):
        return ("generate",)

    def do_nothing(self, *arguments, **options):
        pass

    load_model = initialize_from_config = reset_encoder_cache = probe_forward = synchronize_device = do_nothing
    update_max_model_len = take_draft_token_ids = execute_dummy_batch = do_nothing
    set_kv_cache_reclaimable = get_kv_connector_handshake_metadata = do_nothing

    def execute_model(self, step):
        for name in step.finished_req_ids:
            self.runs.pop(name, None)
        running = step.scheduled_cached_reqs
        computed = dict(zip(running.req_ids, running.num_computed_tokens, strict=True))
        for new in step.scheduled_new_reqs:
            prompt = self.tokenizer.decode(new.prefill_token_ids, skip_special_tokens=False)
            _, first, more = prompt.partition(FIRST_WORD)
            self.runs[new.req_id] = Run(len(new.prefill_token_ids), first + more)
            computed[new.req_id] = new.num_computed_tokens
        if not step.total_num_scheduled_tokens:
            return ModelRunnerOutput(req_ids=[])
        time.sleep(STEP_SECONDS)
        while os.path.exists(os.environ["HOLD_FILE"]):
            time.sleep(STEP_SECONDS)
        scheduled = step.num_scheduled_tokens.items()
        self.has_read_prompt = {name: computed[name] + count >= self.runs[name].tokens for name, count in scheduled}
        return None

    def sample_tokens(self, grammar):
        tokens = [[self.next_token(self.runs[name])] if is_due else [] for name, is_due in self.has_read_prompt.items()]
        return ModelRunnerOutput(req_ids=list(self.has_read_prompt), sampled_token_ids=tokens)

    def next_token(self, run):
        rest = TEXT.removeprefix(run.text) if TEXT.startswith(run.text) else " WRONG"
        token = self.tokenizer.encode(rest[:40] or "<|im_end|>", add_special_tokens=False).ids[0]
        run.tokens += 1
        run.text += self.tokenizer.decode([token], skip_special_tokens=False)
        return token
