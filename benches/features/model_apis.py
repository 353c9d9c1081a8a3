"""The four APIs for chats, and the scenes in which one node forwards requests beside HAProxy."""

import base64
import json
import random
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from case import Baseline, Case, Setup, haproxy
from client import Client, expect
from mesh import MODEL, OLLAMA_MODEL, Mesh, MockServer


@cache
def words(count: int) -> str:
    """The answer of a mock server to the question "COUNT words"."""
    return "".join(f"word{number} " for number in range(1, count + 1))


def conversation(length: int) -> list[dict[str, str]]:
    """With an odd length, it begins and ends with the user. A mock server answers with the number of messages."""
    text = 'a line with "quotes"\n' * 15
    return [{"role": "user" if left % 2 else "assistant", "content": f"{left}: {text}"} for left in range(length, 0, -1)]


@dataclass(frozen=True)
class Api:
    name: str
    path: str
    model: str
    messages_field: str
    text_of_response: Callable[[Any], str]
    text_of_event: Callable[[Any], str]
    is_last_event: Callable[[Any], bool]

    def request(self, messages: object, model: str = "") -> dict[str, object]:
        limit = {"max_tokens": 100_000} if self is MESSAGES else {}
        return {"model": model or self.model, self.messages_field: messages, "stream": False, **limit}

    def ask(self, client: Client, request: object, answer: str) -> None:
        expect(self.text_of_response(client.post(self.path, request)), answer)

    def stream(self, client: Client, count: int, model: str = "", **fields: object) -> None:
        *events, last = client.stream(self.path, self.request([{"role": "user", "content": f"{count} words"}], model) | fields)
        expect("".join(map(self.text_of_event, events)), words(count))
        expect(self.is_last_event(last), True)


CHAT = Api(
    name="Chat Completions",
    path="/v1/chat/completions",
    model=MODEL,
    messages_field="messages",
    text_of_response=lambda response: response["choices"][0]["message"]["content"],
    text_of_event=lambda event: "".join(choice["delta"].get("content") or "" for choice in event["choices"]),
    is_last_event=lambda event: event == "[DONE]",
)
RESPONSES = Api(
    name="Responses",
    path="/v1/responses",
    model=MODEL,
    messages_field="input",
    text_of_response=lambda response: response["output"][0]["content"][0]["text"],
    text_of_event=lambda event: event.get("delta", ""),
    is_last_event=lambda event: event["type"] == "response.completed",
)
MESSAGES = Api(
    name="Anthropic's Messages",
    path="/v1/messages",
    model=MODEL,
    messages_field="messages",
    text_of_response=lambda response: response["content"][0]["text"],
    text_of_event=lambda event: event.get("delta", {}).get("text", ""),
    is_last_event=lambda event: event["type"] == "message_stop",
)
OLLAMA = Api(
    name="Ollama's chat",
    path="/api/chat",
    model=OLLAMA_MODEL,
    messages_field="messages",
    text_of_response=lambda response: response["message"]["content"],
    text_of_event=lambda event: event["message"]["content"],
    is_last_event=lambda event: event["done"],
)


def chat(client: Client, question: object = "5 words", answer: str = words(5), model: str = "") -> None:
    CHAT.ask(client, CHAT.request([{"role": "user", "content": question}], model), answer)


def short_chat(mesh: Mesh) -> Baseline:
    return Baseline("a short chat", partial(chat, mesh.client), times=100)


def apis(setup: Setup) -> Iterator[Case]:
    vllm, ollama = MockServer(), MockServer("ollama")
    node = Mesh(setup.programs, [[vllm, ollama]]).client
    proxies = {MODEL: vllm.behind_haproxy(), OLLAMA_MODEL: ollama.behind_haproxy()}
    length, count = setup.pick(3, 5001), setup.pick(100, 20_000)
    for api in (CHAT, RESPONSES, MESSAGES, OLLAMA):
        proxy = proxies[api.model]
        ask = partial(api.ask, request=json.dumps(api.request(conversation(length))).encode(), answer=f"{length} messages")
        yield Case(api.name, length, "messages", partial(ask, node), haproxy(partial(ask, proxy)), setup.pick(200, 5))
        stream = partial(api.stream, count=count)
        yield Case(f"{api.name}, streamed", count, "events", partial(stream, node), haproxy(partial(stream, proxy)), setup.pick(50, 2))


def media(setup: Setup) -> Iterator[Case]:
    server = MockServer()
    node, proxy = Mesh(setup.programs, [[server]]).client, server.behind_haproxy()
    inputs, picture_kb, audio_kb = setup.pick(20, 2000), setup.pick(150, 15_000), setup.pick(250, 25_000)
    url = "data:image/png;base64," + base64.b64encode(random.randbytes(picture_kb * 1000)).decode()
    request = CHAT.request([{"role": "user", "content": [{"type": "image_url", "image_url": {"url": url}}]}])
    recording = random.randbytes(audio_kb * 1000)

    def embed(client: Client) -> None:
        response = client.post("/v1/embeddings", {"model": MODEL, "input": [words(60)] * inputs})
        expect([len(item["embedding"]) for item in response["data"]], [768] * inputs)

    def transcribe(client: Client) -> None:
        expect(client.upload("/v1/audio/transcriptions", recording, model=MODEL)["text"], str(zlib.crc32(recording)))

    describe = partial(CHAT.ask, request=json.dumps(request).encode(), answer=str(zlib.crc32(url.encode())))
    features: list[tuple[str, int, str, Callable[[Client], None]]] = [
        ("embeddings", inputs, "inputs", embed),
        ("a chat with a picture", picture_kb, "kB", describe),
        ("a transcription", audio_kb, "kB", transcribe),
    ]
    for feature, size, unit, action in features:
        yield Case(feature, size, unit, partial(action, node), haproxy(partial(action, proxy)), setup.pick(30, 2))
