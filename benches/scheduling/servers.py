"""The model servers of a trial: mocks, or llama.cpp. Both send chats through a gateway, and record what happened to each."""

import asyncio
import contextlib
import hashlib
import json
import math
import time
from collections import OrderedDict
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from balancers import Backend
from messages import HOST, call, fetch, read_message, write_message
from processes import ports, start, wait_until

MODEL = "model"
CHAT = "/v1/chat/completions"

# A mock caches prompts in blocks of this size.
BLOCK_BYTES = 256

Messages = list[dict[str, str]]
# A beginning and an end.
Period = tuple[float, float]


@dataclass
class Chat:
    """A request, and what became of it. Times are those of `time.monotonic`."""

    messages: Messages
    # How long a mock needs for the answer, after it has read the prompt.
    seconds: float
    is_counted: bool = True
    sent: float = math.nan
    # When it got a slot. Only mocks tell this.
    started: float = math.nan
    first_token: float = math.nan
    ended: float = math.nan
    # The size of the prompt, and the part that the server had cached: in blocks for mocks, and in tokens for llama.cpp.
    prompt_size: int = 0
    cached_size: int = 0
    runs: int = 0
    answer: str = ""


@dataclass(frozen=True)
class Machine:
    """What a model server can do. llama.cpp gets only the slots from this."""

    slots: int
    cache_bytes: float = math.inf
    # The speed with which it reads the part of a prompt that it has not cached.
    prefill_bytes_per_second: float = math.inf


class Servers(Protocol):
    """The model servers of a trial."""

    async def start(self, machines: list[Machine]) -> list[Backend]:
        """Starts a server for each machine."""

    async def send(self, gateway: int, chat: Chat) -> None:
        """Sends the chat to this port and fills in its results, or raises `OSError`."""

    def free_periods(self) -> list[Period]:
        """The periods in which one server had a free slot without a break."""


@dataclass
class Mock:
    """A server with slots, a queue, and an LRU cache of prompt prefixes. It reports its load as vLLM does."""

    machine: Machine
    # The `seed` of a request is its position in this list.
    chats: list[Chat]
    cache: OrderedDict[bytes, None] = field(default_factory=OrderedDict)
    running: int = 0
    waiting: int = 0
    free_since: float = 0
    free_periods: list[Period] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.slots = asyncio.Semaphore(self.machine.slots)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(asyncio.IncompleteReadError, OSError), contextlib.closing(writer):
            while True:
                request = await read_message(reader)
                body = await self.respond(request.first_line[1], await request.body())
                write_message(writer, "HTTP/1.1 200 OK" if body else "HTTP/1.1 404 Not Found", body.encode())

    async def respond(self, path: str, body: bytes) -> str:
        if path == CHAT:
            await self.run(self.chats[json.loads(body)["seed"]])
            choice = {"index": 0, "message": {"role": "assistant", "content": "fine"}, "finish_reason": "stop"}
            usage = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
            return json.dumps({"id": "chat", "object": "chat.completion", "created": 1, "model": MODEL, "choices": [choice], "usage": usage})
        if path == "/metrics":
            gauges = {"num_requests_running": self.running, "num_requests_waiting": self.waiting, "kv_cache_usage_perc": 0}
            return "".join(f'# TYPE vllm:{name} gauge\nvllm:{name}{{model_name="{MODEL}"}} {value}\n' for name, value in gauges.items())
        models = {"object": "list", "data": [{"id": MODEL, "object": "model", "owned_by": "vllm"}]}
        return {"/v1/models": json.dumps(models), "/version": '{"version": "0.11.0"}', "/health": "{}"}.get(path, "")

    async def run(self, chat: Chat) -> None:
        chat.runs += 1
        self.waiting += 1
        async with self.slots:
            chat.started = time.monotonic()
            self.waiting -= 1
            self.running += 1
            if self.running == self.machine.slots:
                self.free_periods.append((self.free_since, chat.started))
                self.free_since = math.inf
            chat.cached_size, chat.prompt_size = self.read("".join(message["content"] for message in chat.messages).encode())
            prefill_seconds = (chat.prompt_size - chat.cached_size) * BLOCK_BYTES / self.machine.prefill_bytes_per_second
            chat.first_token = chat.started + prefill_seconds
            await asyncio.sleep(prefill_seconds + chat.seconds)
            self.running -= 1
            self.free_since = min(self.free_since, time.monotonic())

    def read(self, prompt: bytes) -> tuple[int, int]:
        """Caches the prompt. Returns how many of its blocks were cached before, and how many it has."""
        chain, prefixes = hashlib.blake2b(digest_size=8), []
        for end in range(BLOCK_BYTES, len(prompt) + 1, BLOCK_BYTES):
            chain.update(prompt[end - BLOCK_BYTES : end])
            prefixes.append(chain.digest())
        cached = next((index for index, prefix in enumerate(prefixes) if prefix not in self.cache), len(prefixes))
        # The end of a prompt is evicted before its beginning.
        for prefix in reversed(prefixes):
            self.cache[prefix] = None
            self.cache.move_to_end(prefix)
        while len(self.cache) * BLOCK_BYTES > self.machine.cache_bytes:
            self.cache.popitem(last=False)
        return cached, len(prefixes)


class MockServers:
    """Mocks in this process."""

    def __init__(self) -> None:
        self.chats: list[Chat] = []
        self.mocks: list[Mock] = []

    async def start(self, machines: list[Machine]) -> list[Backend]:
        self.mocks = [Mock(machine, self.chats) for machine in machines]
        backends = [Backend(next(ports), machine.slots) for machine in machines]
        for mock, backend in zip(self.mocks, backends, strict=True):
            await asyncio.start_server(mock.serve, HOST, backend.port)
        return backends

    async def send(self, gateway: int, chat: Chat) -> None:
        self.chats.append(chat)
        # The number comes last, so that it does not change a hash of the beginning of the body.
        await fetch(gateway, CHAT, {"model": MODEL, "messages": chat.messages, "seed": len(self.chats) - 1})

    def free_periods(self) -> list[Period]:
        return [period for mock in self.mocks for period in [*mock.free_periods, (mock.free_since, math.inf)]]


@dataclass(frozen=True)
class LlamaServers:
    """Processes of `llama-server` with one thread each, and its default prompt cache."""

    program: str
    model_file: str

    async def start(self, machines: list[Machine]) -> list[Backend]:
        backends = [Backend(next(ports), machine.slots, reports_slots=True) for machine in machines]
        for backend in backends:
            start(
                f"llama-{backend.port}",
                *(self.program, "--model", self.model_file, "--alias", MODEL, "--host", HOST, "--port", backend.port),
                *("--parallel", backend.slots, "--ctx-size", 2048 * backend.slots, "--threads", 1, "--metrics"),
            )
        for backend in backends:
            await wait_until("llama.cpp has loaded the model", partial(fetch, backend.port, "/health"))
        return backends

    async def send(self, gateway: int, chat: Chat) -> None:
        options = {"max_tokens": 4, "temperature": 0, "stream": True, "stream_options": {"include_usage": True}}
        rest = b""
        async for part in call(gateway, CHAT, {"model": MODEL, "messages": chat.messages, **options}):
            *lines, rest = (rest + part).split(b"\n")
            for event in (json.loads(line[5:]) for line in lines if line.startswith(b"data: {")):
                text = "".join(choice["delta"].get("content") or "" for choice in event.get("choices", []))
                if text and not chat.answer:
                    chat.first_token = time.monotonic()
                chat.answer += text
                if usage := event.get("usage"):
                    chat.runs += 1
                    chat.cached_size, chat.prompt_size = usage["prompt_tokens_details"]["cached_tokens"], usage["prompt_tokens"]

    def free_periods(self) -> list[Period]:
        return []
