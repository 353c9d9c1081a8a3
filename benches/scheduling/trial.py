"""One trial: one workload, through some gateways of one load balancer. It runs in a process of its own, which `run.py` starts."""

import asyncio
import json
import math
import os
import signal
import statistics
import sys
import time
from dataclasses import asdict, dataclass

from balancers import KV_AWARE, SETTINGS, VllmRouter
from engine import Period
from limit import limit_figures
from messages import fetch
from processes import ports, processor_seconds
from real_servers import RealServers
from servers import Chat, MockServers, Servers
from workloads import REQUEST_ID, WORKLOADS, Clients, message

# A shorter wait beside a free slot is not counted: it may be the time that the request needs to get there.
NEEDLESS_WAIT_SECONDS = 0.1

# If this process wakes up later than this, the machine was busy.
STALL_SECONDS = 0.02

# An expected cache hit is wrong if the server had so many tokens less.
WRONG_ESTIMATE_TOKENS = 256


@dataclass(frozen=True)
class Trial:
    # The name in the tables. It differs from the product for a second build of Maia.
    label: str
    product: str
    setting: str
    program: str
    workload: str
    gateways: int
    seed: int
    seconds: float
    trace: str
    # How many times as fast as the real time the servers and the clients run. All figures except the processor time are in their time.
    speed: float
    model_file: str
    pace_folder: str
    conversations: int


@dataclass(frozen=True)
class Result:
    requests: int
    # The requests that failed, or that did not run exactly once.
    errors: list[str]
    figures: dict[str, float]


async def measure(trial: Trial) -> Result:
    workload, balancer = WORKLOADS[trial.workload], SETTINGS[trial.product][trial.setting]
    real_servers = workload.real_server and RealServers(workload.real_server, trial.model_file, trial.pace_folder)
    servers: Servers = real_servers or MockServers(trial.speed, has_kv_events=trial.setting == KV_AWARE)
    backends = await servers.start(workload.machines)
    gateways = [next(ports) for _ in range(trial.gateways)]
    await balancer.start(trial.program, gateways, backends)
    await warm_up(servers, gateways)

    clients = Clients(servers, gateways, trial.seed, trial.seconds, trial.trace, trial.speed, trial.conversations)
    stalls: list[Period] = []
    watcher = asyncio.create_task(watch_stalls(stalls))
    used_before = processor_seconds()
    await workload.run(clients)
    used = processor_seconds() - used_before
    watcher.cancel()
    if isinstance(balancer, VllmRouter) and trial.setting == KV_AWARE:
        await balancer.check_kv_events()

    errors = clients.errors or [f"a request ran {chat.runs} times" for chat in clients.chats if chat.runs != 1]
    counted = [chat for chat in clients.chats if chat.is_counted and chat.runs]
    if len(counted) < 2:
        raise SystemExit(f"too few requests were answered for a result: {errors[:1] or 'raise --seconds'}")
    result = Result(len(clients.chats), errors, figures(counted, servers.free_periods(), stalls, trial.speed))
    if real_servers:
        result.figures.update(overflows=real_servers.overflows(), failed=len(errors))
        # Earlier builds have no records of requests.
        is_recorded = trial.label == "Maia"
        result.figures["wrong_estimate_percent"] = await wrong_estimates(gateways[0], counted) if is_recorded else math.nan
    else:
        # The mocks and the clients run in this process, so all other programs belong to the load balancer.
        result.figures["processor_ms"] = 1000 * used / len(clients.chats)
    if workload.is_accelerated:
        result.figures.update(limit_figures(clients.chats, workload.machines))
    return result


async def wrong_estimates(gateway: int, chats: list[Chat]) -> float:
    """For how many percent of the chats with an estimate in their record the node has expected too much in the cache."""
    by_id = {chat.headers[REQUEST_ID]: chat for chat in chats}
    are_wrong = []
    for record in json.loads(await fetch(gateway, "/v1/mesh/requests?limit=1000"))["requests"]:
        costs = [cost for attempt in record["attempts"] for cost in attempt.get("node_choice", {}).get("costs", [])]
        costs = [cost for cost in costs if cost["name"] == record["attempts"][-1]["node"]]
        if costs and (chat := by_id.get(record["id"])):
            expected = chat.prompt_size * costs[-1]["cached_bytes"] / record["prompt_bytes"]
            are_wrong.append(expected - chat.cached_size > WRONG_ESTIMATE_TOKENS)
    return 100 * statistics.fmean(are_wrong) if are_wrong else math.nan


async def warm_up(servers: Servers, gateways: list[int]) -> None:
    """Sends a short request through each gateway, so that no trial measures what a program does only once."""
    for gateway in gateways:
        await servers.send(gateway, Chat(message("user", f"{gateway}: say yes"), 0.05))
    await asyncio.sleep(2)


async def watch_stalls(stalls: list[Period]) -> None:
    """Records when this process could not run. Its clients and mocks then delay requests, which is no fault of the load balancer."""
    while True:
        due = time.monotonic() + STALL_SECONDS
        await asyncio.sleep(STALL_SECONDS)
        if time.monotonic() > due + STALL_SECONDS:
            stalls.append((due, time.monotonic()))


def figures(chats: list[Chat], free_periods: list[Period], stalls: list[Period], speed: float) -> dict[str, float]:
    def is_long(begin: float, end: float) -> bool:
        stalled = (max(0, min(end, stall[1]) - max(begin, stall[0])) for stall in stalls)
        return end - begin >= NEEDLESS_WAIT_SECONDS and end - begin - sum(stalled) >= NEEDLESS_WAIT_SECONDS

    def waited_needlessly(chat: Chat) -> bool:
        return any(is_long(max(begin, chat.sent), min(end, chat.started)) for begin, end in free_periods)

    first_sent = min(chat.sent for chat in chats)
    stalled_seconds = sum(max(0, end - max(begin, first_sent)) for begin, end in stalls)
    first_tokens = [1000 * speed * (chat.first_token - chat.sent) for chat in chats]
    return {
        "cached_percent": 100 * sum(chat.cached_size for chat in chats) / sum(chat.prompt_size for chat in chats),
        "needless_wait_percent": 100 * sum(map(waited_needlessly, chats)) / len(chats),
        "first_token_mean_ms": statistics.fmean(first_tokens),
        "first_token_median_ms": statistics.median(first_tokens),
        "first_token_p95_ms": statistics.quantiles(first_tokens, n=20, method="inclusive")[-1],
        "total_mean_ms": statistics.fmean(1000 * speed * (chat.ended - chat.sent) for chat in chats),
        "stalled_percent": 100 * stalled_seconds / (time.monotonic() - first_sent),
    }


if __name__ == "__main__":
    # The first process of a namespace gets only the signals that it handles.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))
    result = asyncio.new_event_loop().run_until_complete(measure(Trial(**json.loads(sys.argv[1]))))
    print(json.dumps(asdict(result)), flush=True)
    # The programs still send requests to the mocks, so the loop cannot be closed in order. They end with this process.
    os._exit(0)
