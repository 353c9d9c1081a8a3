"""Reads a trace of requests in the format of Mooncake, and makes chats with the same lengths and the same common prefixes.

Each line is a JSON object with `timestamp` in milliseconds, `input_length` and `output_length` in tokens, and `hash_ids`, which has a number
for each block of 512 tokens. Requests whose numbers begin alike have the same text there.
"""

import gzip
import json
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from servers import Messages

TOKEN_BYTES = 4
BLOCK_BYTES = 512 * TOKEN_BYTES


@dataclass
class Request:
    second: float
    size: int
    output_tokens: int
    blocks: list[int]
    # Where each message ends, and its role.
    ends: list[tuple[int, str]]

    def messages(self, block_text: Callable[[int], str]) -> Messages:
        text = "".join(map(block_text, self.blocks))
        starts = [0, *(end for end, _ in self.ends[:-1])]
        return [{"role": role, "content": text[start:end]} for start, (end, role) in zip(starts, self.ends, strict=True)]


def read(path: Path, seconds: float) -> list[Request]:
    """The requests of the first `seconds`. The file may be compressed with gzip."""
    data = path.read_bytes()
    lines = (gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data).decode("utf-8-sig").splitlines()
    requests = []
    for number, line in enumerate(lines, 1):
        try:
            if line.strip() and (fields := json.loads(line))["timestamp"] < 1000 * seconds:
                size, blocks = max(2, fields["input_length"] * TOKEN_BYTES), [int(block) for block in fields["hash_ids"]]
                if size > len(blocks) * BLOCK_BYTES:
                    raise ValueError("input_length needs more hash_ids")
                requests.append(Request(fields["timestamp"] / 1000, size, int(fields["output_length"]), blocks, []))
        except (ValueError, KeyError, TypeError) as error:
            raise SystemExit(f"{path}:{number}: expected a request in the format of Mooncake: {error!r}") from error
    add_roles(requests)
    return requests


def add_roles(requests: list[Request]) -> None:
    """A trace has no roles. The first block is a system prompt, and a request that extends an earlier one is its next turn."""
    last_with_block: dict[int, Request] = {}
    continued: list[tuple[Request, Request]] = []
    has_next_turn: set[int] = set()
    for request in requests:
        known = next((index for index, block in enumerate(request.blocks) if block not in last_with_block), len(request.blocks))
        request.ends = [(min(BLOCK_BYTES, request.size // 2), "system")]
        if known > 1:
            earlier = last_with_block[request.blocks[known - 1]]
            added = request.size - earlier.size
            if known >= len(earlier.blocks) - 1 and added > 2 and id(earlier) not in has_next_turn:
                answer = min(earlier.output_tokens * TOKEN_BYTES, added // 2)
                request.ends = [*earlier.ends, (earlier.size + answer, "assistant")]
                has_next_turn.add(id(earlier))
                continued.append((earlier, request))
            else:
                common = min(known * BLOCK_BYTES, request.size - 1)
                request.ends = [end for end in earlier.ends[:-1] if end[0] <= common] or request.ends
        request.ends.append((request.size, "user"))
        last_with_block.update(dict.fromkeys(request.blocks, request))
    # The last block of a turn is not full, so it has another number than in the next turn, which begins with the same text.
    for earlier, request in reversed(continued):
        earlier.blocks = request.blocks[: len(earlier.blocks)]
