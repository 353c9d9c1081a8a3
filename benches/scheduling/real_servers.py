"""Real llama.cpp and Ollama servers. Their slots, caches and counts are their own, and `pace.c` gives them their speed."""

import asyncio
import json
import re
import subprocess
import time
from collections import Counter
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from balancers import Backend
from engine import STEP_SECONDS, Machine, Period
from messages import HOST, call, fetch
from processes import ports, start, wait_until
from servers import CHAT, MODEL, Chat

LLAMA, OLLAMA = "llama-server", "ollama"

OLLAMA_TEMPLATE = "{{ range .Messages }}<|im_start|>{{ .Role }}\n{{ .Content }}<|im_end|>\n{{ end }}<|im_start|>assistant\n"


@dataclass(frozen=True)
class RealServer:
    """A program on the PATH. The options of llama.cpp are arguments, and those of Ollama are variables."""

    program: str
    options: tuple[str, ...]


def compile_pace(folder: Path) -> None:
    """Compiles `pace.c` for each of the two programs."""
    source = Path(__file__).resolve().with_name("pace.c")
    for program, flags in ((LLAMA, []), (OLLAMA, ["-DOLLAMA"])):
        subprocess.run(["cc", "-shared", "-fPIC", "-O2", *flags, "-o", folder / f"{program}.so", source], check=True)


@dataclass
class RealServers:
    """Processes of one program, with one thread each."""

    server: RealServer
    model_file: str
    # The folder of `compile_pace`. Without it, the servers have their own speed.
    pace_folder: str = ""
    logs: list[Path] = field(default_factory=list)
    # The lines of Ollama's logs that belong to a chat.
    matched: Counter[tuple[int, int]] = field(default_factory=Counter)

    async def start(self, machines: list[Machine]) -> list[Backend]:
        is_ollama = self.server.program == OLLAMA
        backends = [Backend(next(ports), machine.slots, needs_parallel=False, is_ollama=is_ollama) for machine in machines]
        variables = {"OPENBLAS_NUM_THREADS": "1", "MKL_NUM_THREADS": "1"}
        if self.pace_folder:
            variables["LD_PRELOAD"] = f"{self.pace_folder}/{self.server.program}.so"
        start_one = self.start_ollama if is_ollama else self.start_llama
        await asyncio.gather(*(start_one(backend.port, variables) for backend in backends))
        return backends

    async def start_llama(self, port: int, variables: dict[str, str]) -> None:
        name = f"llama-{port}"
        options = ("--model", self.model_file, "--alias", MODEL, "--host", HOST, "--port", port, "--threads", 1, "--metrics")
        start(name, LLAMA, *options, *self.server.options, more_variables=variables)
        self.logs.append(Path(name, "log"))
        await wait_until("llama.cpp has loaded the model", partial(fetch, port, "/health"))

    async def start_ollama(self, port: int, variables: dict[str, str]) -> None:
        name, address = f"ollama-{port}", {"OLLAMA_HOST": f"{HOST}:{port}"}
        options = dict(option.split("=") for option in self.server.options)
        # It reports its cache only in its debug log.
        start(name, OLLAMA, "serve", more_variables={**variables, **address, **options, "OLLAMA_DEBUG": "1", "OLLAMA_NO_CLOUD": "1"})
        self.logs.append(Path(name, "log"))
        await wait_until("Ollama answers", partial(fetch, port, "/api/version"))
        file = Path(name, "Modelfile").resolve()
        file.write_text(f'FROM {self.model_file}\nPARAMETER num_thread 1\nTEMPLATE """{OLLAMA_TEMPLATE}"""\n')
        start(f"{name}-create", OLLAMA, "create", MODEL, "--file", file, more_variables=address)
        await wait_until("Ollama has loaded the model", partial(fetch, port, "/api/generate", {"model": MODEL}))

    async def send(self, gateway: int, chat: Chat) -> None:
        tokens = max(1, round(chat.seconds / STEP_SECONDS))
        body = {"model": MODEL, "messages": chat.messages, "max_tokens": tokens, "stream": True, "stream_options": {"include_usage": True}}
        rest, is_complete = b"", False
        async for part in call(gateway, CHAT, body, headers=chat.headers):
            *lines, rest = (rest + part).split(b"\n")
            for event in (json.loads(line[5:]) for line in lines if line.startswith(b"data: {")):
                if "error" in event:
                    raise OSError(f"the answer ends with an error: {event['error']}")
                for choice in event.get("choices", []):
                    text = choice["delta"].get("content") or ""
                    if text and not chat.answer:
                        chat.first_token = time.monotonic()
                    chat.answer += text
                    is_complete |= bool(choice.get("finish_reason"))
                if usage := event.get("usage"):
                    chat.prompt_size = usage["prompt_tokens"]
                    chat.cached_size = (usage.get("prompt_tokens_details") or {}).get("cached_tokens", 0)
        if not is_complete:
            raise OSError("the answer is not complete")
        chat.runs = 1
        if self.server.program == OLLAMA:
            chat.cached_size = self.cached_in_ollama(chat.prompt_size)

    def cached_in_ollama(self, prompt_tokens: int) -> int:
        """The cached tokens of the prompt with this length that no earlier chat has claimed."""
        lines = re.findall(rf"loading cache slot.* prompt={prompt_tokens} used=(\d+)", self.log_text())
        for line in Counter((prompt_tokens, int(used)) for used in lines) - self.matched:
            self.matched[line] += 1
            return line[1]
        raise SystemExit(f"Ollama has not logged the cached part of a prompt with {prompt_tokens} tokens: has its log changed?")

    def overflows(self) -> int:
        """How many requests llama.cpp has ended because its context was full."""
        return self.log_text().count("error: Context size has been exceeded")

    def log_text(self) -> str:
        return "".join(log.read_text(errors="replace") for log in self.logs)

    def free_periods(self) -> list[Period]:
        return []
