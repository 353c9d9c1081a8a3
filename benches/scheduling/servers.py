"""The mock servers of a trial. Like the real ones, they send chats through a gateway, and record what happened to each."""

import asyncio
import contextlib
import json
import math
import time
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Protocol

from balancers import Backend
from engine import STEP_SECONDS, Engine, Job, Machine, Period
from kv_events import CONFIG_METRIC, Publisher, tokenize
from messages import HOST, call, read_message, write_message
from prefix_cache import BLOCK_BYTES
from processes import ports

MODEL = "model"
CHAT = "/v1/chat/completions"

Messages = list[dict[str, str]]


@dataclass
class Chat:
    """A request, and what became of it. Times are those of `time.monotonic`."""

    messages: Messages
    # How long a mock needs for the answer after it has read the prompt, if nothing slows its steps.
    seconds: float
    is_counted: bool = True
    # Whether a mock is asked for a stream. The client then sees the first token, which the mock reports otherwise.
    is_stream: bool = False
    headers: dict[str, str] = field(default_factory=dict)
    sent: float = math.nan
    # When it got a slot. Only mocks tell this.
    started: float = math.nan
    first_token: float = math.nan
    ended: float = math.nan
    # The size of the prompt, and the part that the server had cached: in blocks for mocks, and in tokens for real servers.
    prompt_size: int = 0
    cached_size: int = 0
    runs: int = 0
    answer: str = ""


class Servers(Protocol):
    """The model servers of a trial."""

    async def start(self, machines: list[Machine]) -> list[Backend]:
        """Starts a server for each machine."""

    async def send(self, gateway: int, chat: Chat) -> None:
        """Sends the chat to this port and fills in its results, or raises `OSError`."""

    def free_periods(self) -> list[Period]:
        """The periods in which one server had a free slot without a break."""


def event(delta: dict[str, str], finish_reason: str | None = None) -> bytes:
    choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
    return f"data: {json.dumps({'id': 'chat', 'object': 'chat.completion.chunk', 'created': 1, 'model': MODEL, 'choices': [choice]})}\n\n".encode()


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


TOKEN = chunk(event({"content": " word"}))
LAST_CHOICE = chunk(event({}, "stop"))
STREAM_END = chunk(b"data: [DONE]\n\n") + chunk(b"")
BYTES_PER_TOKEN = 4


def prompt_of(messages: Messages) -> bytes:
    return "".join(message["content"] for message in messages).encode()


# vllm-router asks every server about each request. Real servers would work on that side by side, while the mocks share one process.
@lru_cache(16)
def render(body: bytes) -> bytes:
    """The tokens of a chat request."""
    tokens = tokenize(prompt_of(json.loads(body)["messages"]))
    return json.dumps({"request_id": "chat", "model": MODEL, "token_ids": tokens, "sampling_params": {}}).encode()


def usage_of(job: Job, answer_tokens: int) -> dict[str, Any]:
    """What vLLM reports with `--enable-prompt-tokens-details`."""
    prompt_tokens = math.ceil(len(job.prompt) / BYTES_PER_TOKEN)
    return {
        "prompt_tokens": prompt_tokens,
        "completion_tokens": answer_tokens,
        "total_tokens": prompt_tokens + answer_tokens,
        "prompt_tokens_details": {"cached_tokens": job.cached_blocks * BLOCK_BYTES // BYTES_PER_TOKEN},
    }


@dataclass
class Mock:
    """The HTTP front of an engine. It reports its load as vLLM does, and sends the head of a stream before the prefill."""

    engine: Engine
    # The `seed` of a request is its position in this list.
    chats: list[Chat]
    publisher: Publisher | None

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(asyncio.IncompleteReadError, OSError), contextlib.closing(writer):
            while True:
                request = await read_message(reader)
                path, body = request.first_line[1], await request.body()
                if path == CHAT:
                    await self.chat(json.loads(body), writer)
                elif path == f"{CHAT}/render":
                    write_message(writer, "HTTP/1.1 200 OK", render(body))
                else:
                    text = self.page(path)
                    write_message(writer, "HTTP/1.1 200 OK" if text else "HTTP/1.1 404 Not Found", text.encode())

    def page(self, path: str) -> str:
        if path == "/metrics":
            engine = self.engine
            usage = min(1, engine.held_bytes() / engine.machine.cache_bytes) if engine.machine.context_seconds_per_byte else 0
            gauges = {"num_requests_running": len(engine.running), "num_requests_waiting": len(engine.waiting), "kv_cache_usage_perc": usage}
            text = "".join(f'# TYPE vllm:{name} gauge\nvllm:{name}{{model_name="{MODEL}"}} {value}\n' for name, value in gauges.items())
            return text + CONFIG_METRIC if self.publisher else text
        if path == "/kv_event_sources" and self.publisher:
            return json.dumps({"0": self.publisher.source})
        models = {"object": "list", "data": [{"id": MODEL, "object": "model", "owned_by": "vllm"}]}
        return {"/v1/models": json.dumps(models), "/version": '{"version": "0.11.0"}', "/health": "{}"}.get(path, "")

    async def chat(self, request: dict[str, Any], writer: asyncio.StreamWriter) -> None:
        # A load balancer may send probes of its own.
        chat = self.chats[request["seed"]] if "seed" in request else Chat(request["messages"], 0)
        is_stream = request.get("stream", False)

        def on_token() -> None:
            if is_stream and not writer.is_closing():
                writer.write(TOKEN)

        if is_stream:
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n")
        prompt = prompt_of(chat.messages)
        answer_tokens = max(1, round(chat.seconds / STEP_SECONDS))
        job = Job(prompt, answer_tokens, on_token)
        chat.runs += 1
        self.engine.submit(job)
        await job.done.wait()
        chat.started, chat.cached_size, chat.prompt_size = job.started, job.cached_blocks, len(prompt) // BLOCK_BYTES
        usage = usage_of(job, answer_tokens)
        if is_stream:
            report = b""
            if (request.get("stream_options") or {}).get("include_usage"):
                fields = {"id": "chat", "object": "chat.completion.chunk", "created": 1, "model": MODEL, "choices": [], "usage": usage}
                report = chunk(f"data: {json.dumps(fields)}\n\n".encode())
            writer.write(LAST_CHOICE + report + STREAM_END)
            return
        chat.first_token = job.first_token
        choice = {"index": 0, "message": {"role": "assistant", "content": "fine"}, "finish_reason": "stop"}
        answer = {"id": "chat", "object": "chat.completion", "created": 1, "model": MODEL, "choices": [choice], "usage": usage}
        write_message(writer, "HTTP/1.1 200 OK", json.dumps(answer).encode())


class MockServers:
    """Mocks in this process. Their time runs `speed` times as fast as the real one."""

    def __init__(self, speed: float = 1, has_kv_events: bool = False) -> None:
        self.speed, self.has_kv_events = speed, has_kv_events
        self.chats: list[Chat] = []
        self.mocks: list[Mock] = []

    async def start(self, machines: list[Machine]) -> list[Backend]:
        for machine in machines:
            publisher = Publisher() if self.has_kv_events else None
            self.mocks.append(Mock(Engine(machine, self.speed, publisher.publish if publisher else None), self.chats, publisher))
        backends = [Backend(next(ports), machine.slots, needs_parallel=machine.needs_parallel, speed=1 / machine.slowdown) for machine in machines]
        for mock, backend in zip(self.mocks, backends, strict=True):
            await asyncio.start_server(mock.serve, HOST, backend.port, limit=2**20)
        return backends

    async def send(self, gateway: int, chat: Chat) -> None:
        self.chats.append(chat)
        # The number comes last, so that it does not change a hash of the beginning of the body.
        body = {"model": MODEL, "messages": chat.messages, "stream": chat.is_stream, "seed": len(self.chats) - 1}
        answer = b""
        async for part in call(gateway, CHAT, body, headers=chat.headers):
            answer += part
            if chat.is_stream and math.isnan(chat.first_token) and b"word" in answer:
                chat.first_token = time.monotonic()
        if b'"stop"' not in answer:
            raise OSError(f"the answer is not complete: {answer[-300:]!r}")

    def free_periods(self) -> list[Period]:
        return [period for mock in self.mocks for period in mock.engine.free_periods]
