"""The scenes with agents: the ways to call one, its tools, and its sessions."""

import hmac
import itertools
import json
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

from case import SETTLE_SECONDS, Baseline, Case, Setup, haproxy
from client import Client, expect
from mesh import CHANNEL_SECRET, MODEL, MockServer, gateway_and_workers, model_agent
from model_apis import CHAT, chat, conversation, short_chat, words


def run(client: Client, agent: str, query: str, answer: str, **fields: object) -> None:
    expect(client.post(f"/v1/agents/{agent}/run", {"query": query, **fields})["answer"], answer)


def call_mcp(client: Client, method: str, **params: object) -> Any:
    request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    return client.post("/mcp", request, {"Accept": "application/json, text/event-stream"})["result"]


def agents(setup: Setup) -> Iterator[Case]:
    mesh = gateway_and_workers(setup.programs, {"plain": model_agent()})
    gateway, proxy = mesh.client, MockServer().behind_haproxy()
    count, length, times = setup.pick(100, 20_000), setup.pick(3, 5001), setup.pick(50, 2)
    question, answer = f"{count} words", words(count)
    whole = Baseline("the same chat", partial(chat, gateway, question, answer))
    streamed = Baseline("the same chat", partial(CHAT.stream, gateway, count))

    def stream_run() -> None:
        *events, result, last = gateway.stream("/v1/agents/plain/run", {"query": question})
        expect(("".join(event.get("delta", "") for event in events), result["answer"], last), (answer, answer, "[DONE]"))

    def continue_chat(model: str) -> None:
        CHAT.ask(gateway, CHAT.request(conversation(length), model), f"{length} messages")

    def command(name: str) -> None:
        expect(mesh.command("run", name, question).strip(), answer.strip())

    yield Case("a chat through a gateway", count, "tokens", whole.action, haproxy(partial(chat, proxy, question, answer)), setup.pick(100, 10))
    yield Case("a chat through a gateway, streamed", count, "events", streamed.action, haproxy(partial(CHAT.stream, proxy, count)), times)
    yield Case("a run of an agent", count, "tokens", partial(run, gateway, "plain", question, answer), whole, setup.pick(100, 10))
    yield Case("a run of an agent, streamed", count, "events", stream_run, streamed, times)
    same_chat = Baseline("the same chat", partial(continue_chat, MODEL))
    yield Case("an agent as a model", length, "messages", partial(continue_chat, "agent/plain"), same_chat, times)
    yield Case("an agent as a model, streamed", count, "events", partial(CHAT.stream, gateway, count, "agent/plain"), streamed, times)
    yield Case("`astromeshctl run MODEL`", count, "events", partial(command, MODEL), streamed, setup.pick(10, 2))
    yield Case("`astromeshctl run AGENT`", count, "tokens", partial(command, "plain"), whole, 10)


def tools(setup: Setup) -> Iterator[Case]:
    """Other programs that an agent calls, and other programs that call an agent."""
    server, result_bytes, tool_count, query_bytes = MockServer(), setup.pick(100, 50_000), setup.pick(2, 100), setup.pick(100, 900_000)
    specs = {
        "http": model_agent({"name": "fill", "url": f"{server.url}/tool"}),
        "mcp": model_agent({"name": "lab", "type": "mcp", "url": f"{server.url}/mcp/{tool_count}"}),
        "own": {"http": {"url": f"{server.url}/agent"}},
    }
    mesh = gateway_and_workers(setup.programs, specs, channels={"hook": {"agent": "own", "secret_env": "CHANNEL_SECRET"}})
    gateway, proxy, query, times = mesh.client, server.behind_haproxy(), "some words" * (query_bytes // 10), setup.pick(100, 10)
    direct = haproxy(lambda: expect(proxy.post("/agent", {"query": query})["answer"], query))

    def by_mcp() -> None:
        result = call_mcp(gateway, "tools/call", name="own", arguments={"query": query})
        expect((result["isError"], result["content"][0]["text"]), (False, query))

    def by_channel() -> None:
        body, now = json.dumps({"query": query}), str(int(time.time()))
        signature = hmac.new(CHANNEL_SECRET.encode(), f"{now}.{body}".encode(), "sha256").hexdigest()
        headers = {"X-Astromesh-Timestamp": now, "X-Astromesh-Signature": f"sha256={signature}"}
        expect(gateway.post("/v1/channels/hook", body.encode(), headers)["answer"], query)

    http_tool = partial(run, gateway, "http", f"call fill {result_bytes}", f"1 tools, {result_bytes} bytes")
    yield Case("a run that calls an HTTP tool", result_bytes, "B of result", http_tool, short_chat(mesh), 30)
    mcp_tool = partial(run, gateway, "mcp", "call lab_fill0 100", f"{tool_count} tools, 100 bytes")
    yield Case("a run that calls an MCP tool", tool_count, "tools", mcp_tool, short_chat(mesh), 30)
    yield Case("an agent's own server, by a run", query_bytes, "B", partial(run, gateway, "own", query, query), direct, times)
    yield Case("an agent's own server, by `/mcp`", query_bytes, "B", by_mcp, direct, times)
    yield Case("an agent's own server, by a channel", query_bytes, "B", by_channel, direct, times)


def sessions(setup: Setup) -> Iterator[Case]:
    mesh = gateway_and_workers(setup.programs, {"plain": model_agent()}, limits={"session_messages": 4000, "session_bytes": 4_000_000})
    history, stored, times = setup.pick(10, 1000), setup.pick(100, 2000), 10
    turns = {name: itertools.count() for name in ("long", *map(str, range(stored)))}
    to_continue, to_delete = itertools.count(), iter(range(stored - 1, 0, -1))
    deleted: list[str] = []

    def turn(session: object, size: int = 200) -> None:
        # The model answers with the number of its messages, which shows that it got the whole history.
        run(mesh.client, "plain", "x" * size, f"{2 * next(turns[str(session)]) + 1} messages", session_id=str(session))

    def delete() -> None:
        session = str(next(to_delete))
        mesh.client.send("DELETE", f"/v1/agents/plain/sessions/{session}")
        turns[session] = itertools.count()
        deleted.append(session)

    def check_deleted() -> None:
        for session in deleted:
            turn(session)

    for _ in range(history):
        turn("long")
    for number in range(stored):
        turn(number, 10_000)
    baseline, unit = short_chat(mesh), "sessions of 10 kB"
    yield Case("a turn of a long session", history, "turns", partial(turn, "long"), baseline, times, SETTLE_SECONDS)
    yield Case("a turn among other sessions", stored, unit, lambda: turn(next(to_continue)), baseline, times, SETTLE_SECONDS)
    yield Case("deleting a session", stored, unit, delete, baseline, times, SETTLE_SECONDS, check=check_deleted)
