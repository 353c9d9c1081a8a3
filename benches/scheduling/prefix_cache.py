"""The cache of a mock model server."""

import hashlib
from collections import OrderedDict
from dataclasses import dataclass

# Prompts are cached in blocks of this size.
BLOCK_BYTES = 256


@dataclass(frozen=True)
class Change:
    """What a prompt has found in the cache, and what it has evicted. A block's name is a hash of the prompt up to its end."""

    prompt: bytes
    blocks: list[bytes]
    # How many of the first blocks were cached already.
    hits: int
    evicted: list[bytes]

    @property
    def unread_bytes(self) -> int:
        return max(1, len(self.prompt) - self.hits * BLOCK_BYTES)


class PrefixCache:
    """An LRU cache of the beginnings of prompts."""

    def __init__(self, size_bytes: float) -> None:
        self.size_bytes = size_bytes
        self.blocks: OrderedDict[bytes, None] = OrderedDict()

    def add(self, prompt: bytes) -> Change:
        chain, blocks, evicted = hashlib.blake2b(digest_size=8), [], []
        for end in range(BLOCK_BYTES, len(prompt) + 1, BLOCK_BYTES):
            chain.update(prompt[end - BLOCK_BYTES : end])
            blocks.append(chain.digest())
        hits = next((index for index, block in enumerate(blocks) if block not in self.blocks), len(blocks))
        # The end of a prompt is evicted before its beginning.
        for block in reversed(blocks):
            self.blocks[block] = None
            self.blocks.move_to_end(block)
        while len(self.blocks) * BLOCK_BYTES > self.size_bytes:
            evicted.append(self.blocks.popitem(last=False)[0])
        return Change(prompt, blocks, hits, evicted)
