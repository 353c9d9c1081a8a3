"""A platform that needs no compiled kernels."""

from vllm.platforms.cpu import CpuPlatform


class FixedTextPlatform(CpuPlatform):
    @classmethod
    def check_and_update_config(cls, config):
        config.parallel_config.worker_cls = "fixed_text.worker.FixedTextWorker"
        config.scheduler_config.async_scheduling = False
        config.compilation_config.cudagraph_capture_sizes = []

    @classmethod
    def update_block_size_for_backend(cls, config):
        pass

    @classmethod
    def import_kernels(cls):
        pass
