"""The workloads: which machines there are, what the clients send, and which figure counts."""

import asyncio
import math
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path

import mooncake
import tiny_model
from balancers import SESSION_HEADER
from engine import STEP_SECONDS, Machine
from real_servers import LLAMA, OLLAMA, RealServer
from servers import Chat, Messages, Servers

KIB = 1024

REQUEST_ID = "X-Request-Id"

# Each of these words is one token for most models, so that a prompt has about as many tokens as English text of its length.
WORDS = """about after again animal answer before between change children country different earth example family father follow found great
house important large learn letter little mother mountain number other people picture place plant point question river school second sentence
should small sound story study thing think thought through together under water where which while world would write young""".split()  # noqa: SIM905


@dataclass
class Clients:
    """The clients of a trial. They send each request to a random gateway, as DNS or a TCP load balancer would."""

    servers: Servers
    gateways: list[int]
    seed: int
    seconds: float
    # The file of the workload `trace`, and how many times as fast as the real time it runs.
    trace: str
    speed: float
    # How many conversations the clients of real servers have together.
    conversations: int
    chats: list[Chat] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    def rng(self, *name: object) -> random.Random:
        """Numbers that depend only on the seed and the name, so that all load balancers get the same requests."""
        return random.Random(repr((self.seed, name)))

    def text(self, size: int, *name: object) -> str:
        """A text of `size` bytes."""
        return " ".join(self.rng("text", *name).choices(WORDS, k=size // 6 + 1))[:size]

    def session_header(self, *name: object) -> dict[str, str]:
        """Names a conversation, as coding agents do."""
        return {SESSION_HEADER: f"{self.rng('session', *name).getrandbits(64):016x}"}

    async def send(self, rng: random.Random, chat: Chat) -> None:
        self.chats.append(chat)
        chat.sent = time.monotonic()
        try:
            await self.servers.send(self.gateways[int(rng.random() * len(self.gateways))], chat)
        except OSError as error:
            self.errors.append(str(error))
            await asyncio.sleep(0.5)
        chat.ended = time.monotonic()

    async def closed_loop(self, clients: int, session: Callable[[int], Awaitable[None]], sessions: float = math.inf) -> None:
        """Each client runs one numbered session after another: until the time is up, or else until so many have begun."""
        deadline, begun = time.monotonic() + (self.seconds if sessions == math.inf else math.inf), 0

        async def client(delay: float) -> None:
            nonlocal begun
            await asyncio.sleep(delay)
            while time.monotonic() < deadline and begun < sessions:
                begun += 1
                await session(begun - 1)

        await asyncio.gather(*(client(0.5 * index / clients) for index in range(clients)))


def message(role: str, content: str) -> Messages:
    return [{"role": role, "content": content}]


async def trace(clients: Clients, share: float) -> None:
    """This share of the conversations of the trace, as streams. The first fifth of the time fills the caches."""
    requests = mooncake.read(Path(clients.trace), clients.seconds)
    # Mooncake rounds its times to 3 s. All prompts have the same first block, so the second one names the conversation.
    timed = [(it.second + 3 * clients.rng(number).random(), number, it) for number, it in enumerate(requests)]
    timed = [it for it in timed if random.Random(it[2].blocks[:2][-1]).random() >= 1 - share]
    block_text = cache(lambda block: clients.text(mooncake.BLOCK_BYTES, block))
    # Making the texts would delay the requests that are measured.
    for _, _, request in timed:
        request.messages(block_text)
        await asyncio.sleep(0)
    begin = time.monotonic()
    async with asyncio.TaskGroup() as running:
        for second, number, request in sorted(timed):
            chat = Chat(request.messages(block_text), request.output_tokens * STEP_SECONDS, second >= clients.seconds / 5, is_stream=True)
            await asyncio.sleep(begin + second / clients.speed - time.monotonic())
            running.create_task(clients.send(clients.rng(number, "gateway"), chat))


async def gpu_agents(clients: Clients) -> None:
    """48 agents with the same 48 KiB of tools work on tasks of 10 to 40 turns, as streams. The first fifth of the time is not counted."""
    prompt, begin = message("system", clients.text(48 * KIB, "system")), time.monotonic()

    async def agent(number: int) -> None:
        rng, messages, turns_left = clients.rng(number), prompt, 0
        headers: dict[str, str] = {}
        # The requests follow from this plan and not from the clock, so that all load balancers get the same ones.
        planned = rng.uniform(0, clients.seconds / 5)
        await asyncio.sleep(begin + planned / clients.speed - time.monotonic())
        while planned < clients.seconds:
            if turns_left == 0:
                messages, turns_left = prompt + message("user", clients.text(KIB, number, planned)), rng.randint(10, 40)
                headers = clients.session_header(number, planned)
            tokens, tool_seconds = 20 + int(rng.expovariate(1 / 250)), rng.expovariate(1 / 8)
            await clients.send(rng, Chat(messages, tokens * STEP_SECONDS, planned >= clients.seconds / 5, is_stream=True, headers=headers))
            messages = messages + message("assistant", clients.text(tokens * mooncake.TOKEN_BYTES, number, planned, "answer"))
            messages = messages + message("user", clients.text(128 + int(rng.expovariate(1 / (5 * KIB))), number, planned, "result"))
            turns_left -= 1
            planned += tokens * STEP_SECONDS + tool_seconds
            await asyncio.sleep(tool_seconds / clients.speed)

    await asyncio.gather(*map(agent, range(48)))


async def system_prompts(clients: Clients) -> None:
    """32 clients ask questions of 1 KiB, each after one of 64 system prompts of 6 KiB. The first quarter of the time fills the caches."""
    prompts = [message("system", clients.text(6 * KIB, "system", number)) for number in range(64)]
    warm = time.monotonic() + clients.seconds / 4

    async def session(number: int) -> None:
        rng = clients.rng(number)
        messages = rng.choice(prompts) + message("user", clients.text(KIB, number))
        await clients.send(rng, Chat(messages, rng.uniform(0.2, 0.6), is_counted=time.monotonic() > warm))

    await clients.closed_loop(32, session)


async def conversations(clients: Clients) -> None:
    """32 clients have conversations of 6 turns, which begin with 6 KiB and grow by 512 bytes. The first turn is not counted."""

    async def session(number: int) -> None:
        rng, messages = clients.rng(number), message("user", clients.text(6 * KIB, number))
        for turn in range(6):
            await clients.send(rng, Chat(messages, rng.uniform(0.2, 0.6), is_counted=turn > 0))
            messages = messages + message("assistant", clients.text(256, number, turn, "answer"))
            messages = messages + message("user", clients.text(256, number, turn))

    await clients.closed_loop(32, session)


async def unequal(clients: Clients) -> None:
    """12 clients send short prompts to 14 slots, so no request has to wait."""

    async def session(number: int) -> None:
        rng = clients.rng(number)
        await clients.send(rng, Chat(message("user", clients.text(256, number)), rng.uniform(0.4, 0.8)))

    await clients.closed_loop(12, session)


async def long_and_short(clients: Clients) -> None:
    """Requests arrive at random times, and keep 8 slots 80 % busy. Their durations are log-normal, with a mean of 0.5 s."""
    begin, arrival, number = time.monotonic(), 0.0, 0
    async with asyncio.TaskGroup() as requests:
        # Twice the time of the other workloads, because few requests arrive in a second.
        while arrival < 2 * clients.seconds:
            number += 1
            rng = clients.rng(number)
            arrival += rng.expovariate(0.8 * 8 / 0.5)
            seconds = min(rng.lognormvariate(math.log(0.5) - 1.2**2 / 2, 1.2), 8)
            await asyncio.sleep(begin + arrival - time.monotonic())
            requests.create_task(clients.send(rng, Chat(message("user", clients.text(256, number)), seconds)))


async def one_prompt(clients: Clients) -> None:
    """24 clients ask questions after the same system prompt of 6 KiB. There are 32 slots, so no request has to wait."""
    prompt = message("system", clients.text(6 * KIB, "system"))

    async def session(number: int) -> None:
        rng = clients.rng(number)
        await clients.send(rng, Chat(prompt + message("user", clients.text(KIB, number)), rng.uniform(0.4, 0.8)))

    await clients.closed_loop(24, session)


async def coding_agents(clients: Clients) -> None:
    """12 agents with the same system prompt of 12 KiB work on tasks of 8 to 16 turns. Each turn adds 2 KiB, and a tool runs between turns."""
    prompt = message("system", clients.text(12 * KIB, "system"))

    async def session(number: int) -> None:
        rng, messages = clients.rng(number), prompt + message("user", clients.text(2 * KIB, number))
        for turn in range(rng.randint(8, 16)):
            await clients.send(rng, Chat(messages, rng.uniform(0.2, 0.6), is_counted=number >= 12 or turn > 0, headers=clients.session_header(number)))
            await asyncio.sleep(rng.expovariate(1 / 0.2))
            messages = messages + message("assistant", clients.text(512, number, turn, "answer"))
            messages = messages + message("user", clients.text(1536, number, turn))

    await clients.closed_loop(12, session)


@dataclass(frozen=True)
class Talks:
    """Conversations with real servers. Sizes are ranges of tokens. All turns are counted."""

    system_prompts: int
    system_tokens: int
    first_message: tuple[int, int]
    later_message: tuple[int, int]
    answer: tuple[int, int]
    turns: tuple[int, int]
    mean_pause_seconds: float
    has_session_header: bool

    async def run(self, clients: Clients, users: int) -> None:
        def text(tokens: int, *name: object) -> str:
            return "".join(f" {word}" for word in clients.rng("text", *name).choices(tiny_model.WORDS, k=tokens))

        async def session(number: int) -> None:
            rng = clients.rng(number)
            messages = message("system", text(self.system_tokens, "system", rng.randrange(self.system_prompts)))
            for turn in range(rng.randint(*self.turns)):
                await asyncio.sleep(rng.expovariate(1 / self.mean_pause_seconds))
                messages = messages + message("user", text(rng.randint(*(self.later_message if turn else self.first_message)), number, turn))
                headers = clients.session_header(number) if self.has_session_header else {}
                chat = Chat(messages, rng.randint(*self.answer) * STEP_SECONDS, headers={**headers, REQUEST_ID: f"{number}-{turn}"})
                await clients.send(rng, chat)
                messages = messages + message("assistant", chat.answer or " bad")

        await clients.closed_loop(users, session, sessions=clients.conversations)


CHATS = Talks(3, 600, (300, 2000), (30, 200), (10, 50), (3, 7), 6, has_session_header=False)
AGENTS = Talks(1, 2500, (100, 400), (100, 700), (10, 40), (6, 12), 2, has_session_header=True)


@dataclass(frozen=True)
class Figure:
    """A figure of a trial's result."""

    key: str
    title: str
    more_is_better: bool
    # Smaller differences between two products are a tie.
    tolerance: float
    decimals: int


CACHED = Figure("cached_percent", "% of the prompts cached", True, 1, 1)
NEEDLESS_WAITS = Figure("needless_wait_percent", "% that wait beside a free slot", False, 1, 1)
FIRST_TOKEN = Figure("first_token_mean_ms", "mean ms to the first token", False, 20, 0)


@dataclass(frozen=True)
class Workload:
    title: str
    machines: list[Machine]
    run: Callable[[Clients], Awaitable[None]]
    figure: Figure
    # What Maia has to reach with any number of gateways.
    goal: float | None = None
    needs_trace: bool = False
    # Whether it runs faster than the real time, by --speed.
    is_accelerated: bool = False
    # The program that runs on each machine, in place of a mock.
    real_server: RealServer | None = None

    def has_slow_machine(self) -> bool:
        return any(machine.slowdown > 1 for machine in self.machines)


def on_ollama(users: int) -> Workload:
    server = RealServer(OLLAMA, ("OLLAMA_CONTEXT_LENGTH=16384",))
    return Workload(f"chats of {users} users on Ollama", [Machine(1)] * 4, partial(CHATS.run, users=users), FIRST_TOKEN, real_server=server)


def on_llama(title: str, context_tokens: int) -> Workload:
    # Its default of 8 GiB holds about 65,000 tokens of a model with 8 billion parameters, and so do 9 MiB of the tiny one.
    server = RealServer(LLAMA, ("--ctx-size", str(context_tokens), "--cache-ram", "9"))
    return Workload(title, [Machine(4)] * 4, partial(AGENTS.run, users=8), FIRST_TOKEN, real_server=server)


# It caches a million tokens, and reads 10,000 in a second. A step takes 0.1 ms more for each answer, and 40 ns for each token of its prompt.
GPU = Machine(64, 4_000_000, 40_000, answer_seconds=1e-4, context_seconds_per_byte=1e-8, needs_parallel=False)


def on_fleet(title: str, machines: list[Machine]) -> Workload:
    """The trace, of which each GPU at full speed gets an eighth."""
    share = sum(1 / machine.slowdown for machine in machines) / 8
    return Workload(title, machines, partial(trace, share=share), FIRST_TOKEN, needs_trace=True, is_accelerated=True)


WORKLOADS = {
    "trace": on_fleet("production trace", [GPU] * 4),
    "one-slow": on_fleet("one slow GPU among four", [GPU] * 3 + [replace(GPU, slowdown=3)]),
    "two-generations": on_fleet("two generations of GPUs", [GPU] * 2 + [replace(GPU, slowdown=2.5)] * 2),
    "small-cache": on_fleet("a small cache beside large ones", [GPU] * 3 + [replace(GPU, cache_bytes=GPU.cache_bytes / 4)]),
    "gpu-agents": Workload("agents on GPUs", [GPU] * 16, gpu_agents, FIRST_TOKEN, is_accelerated=True),
    "system-prompts": Workload("shared system prompts", [Machine(256, 90 * KIB)] * 8, system_prompts, CACHED, 75),
    "conversations": Workload("conversations", [Machine(256)] * 8, conversations, CACHED, 92),
    "unequal": Workload("unequal machines", [Machine(slots) for slots in (8, 4, 1, 1)], unequal, NEEDLESS_WAITS, 1),
    "long-and-short": Workload("long and short requests", [Machine(1)] * 8, long_and_short, NEEDLESS_WAITS, 1),
    "one-prompt": Workload("one prompt for all", [Machine(4)] * 8, one_prompt, NEEDLESS_WAITS, 1),
    "coding-agents": Workload("coding agents", [Machine(2, 128 * KIB, 20 * KIB)] * 6, coding_agents, FIRST_TOKEN),
    "ollama-4": on_ollama(4),
    "ollama-7": on_ollama(7),
    "llama-agents": on_llama("agents on llama.cpp", 32_768),
    "llama-small-context": on_llama("agents on llama.cpp with a small context", 14_336),
}
