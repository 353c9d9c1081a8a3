"""What vLLM tells a router about its cache: the tokens of a prompt, and events by ZeroMQ about the blocks that it stores and removes.

A token stands for a whole block of the mock's cache, which saves processor time. A router compares only shares and products of lengths.
"""

import asyncio
import hashlib
import importlib
import time
import zlib
from typing import Any

from messages import HOST
from prefix_cache import BLOCK_BYTES, Change
from processes import ports

# The benchmark runs without these packages unless a load balancer needs the events.
PACKAGES = {"zmq": "pyzmq", "msgpack": "msgpack", "cbor2": "cbor2"}

# A router subscribes only if this metric names a hash that it can compute too.
CONFIG_METRIC = 'vllm:cache_config_info{block_size="1",enable_prefix_caching="True",prefix_caching_hash_algo="sha256_cbor"} 1\n'

# The hash of this text is the parent of each prompt's first block.
ROOT_SEED = "vllm-none-hash"

TOPIC = b"mock"
END_OF_REPLAY = (-1).to_bytes(8, signed=True)


def tokenize(prompt: bytes) -> list[int]:
    return [zlib.crc32(prompt[start : start + BLOCK_BYTES]) for start in range(0, len(prompt), BLOCK_BYTES)]


class Publisher:
    """The events of one server. Its second socket repeats them from a number on, for a router that has missed some."""

    def __init__(self) -> None:
        zmq, self.msgpack, self.cbor = map(importlib.import_module, PACKAGES)
        self.root = self.digest(ROOT_SEED)
        # vLLM's hash of each cached block.
        self.hashes: dict[bytes, bytes] = {}
        self.sent: list[list[bytes]] = []
        live_address, replay_address = (f"tcp://{HOST}:{next(ports)}" for _ in range(2))
        # Its entry in `/kv_event_sources`.
        self.source = {"publisher": "zmq", "endpoint": live_address, "replay_endpoint": replay_address, "topic": TOPIC.decode()}
        self.live = zmq.Context.instance().socket(zmq.PUB)
        self.live.bind(live_address)
        replay = importlib.import_module("zmq.asyncio").Context.instance().socket(zmq.ROUTER)
        replay.sndhwm = 0
        replay.bind(replay_address)
        self.task = asyncio.create_task(self.serve_replays(replay))

    def digest(self, value: object) -> bytes:
        return hashlib.sha256(self.cbor.dumps(value)).digest()

    def publish(self, change: Change) -> None:
        events: list[dict[str, object]] = []
        place = {"medium": "GPU", "group_idx": 0}
        if new_blocks := change.blocks[change.hits :]:
            parent = self.hashes[change.blocks[change.hits - 1]] if change.hits else None
            tokens = tokenize(change.prompt[change.hits * BLOCK_BYTES : len(change.blocks) * BLOCK_BYTES])
            last = parent or self.root
            for block, token in zip(new_blocks, tokens, strict=True):
                last = self.hashes[block] = self.digest([last, [token], None])
            stored = {"block_hashes": [self.hashes[it] for it in new_blocks], "parent_block_hash": parent, "token_ids": tokens}
            kind = {"block_size": 1, "kv_cache_spec_kind": "full_attention", "lora_id": None, "lora_name": None}
            events.append({"type": "BlockStored", **stored, **kind, **place})
        if change.evicted:
            events.append({"type": "BlockRemoved", "block_hashes": [self.hashes.pop(it) for it in change.evicted], **place})
        if events:
            # The last field is the rank of the engine.
            self.sent.append([TOPIC, len(self.sent).to_bytes(8), self.msgpack.packb([time.time(), events, 0])])
            self.live.send_multipart(self.sent[-1])

    async def serve_replays(self, socket: Any) -> None:
        while True:
            *envelope, first = await socket.recv_multipart()
            for frames in [*self.sent[int.from_bytes(first) :], [b"", END_OF_REPLAY, b""]]:
                await socket.send_multipart([*envelope, *frames])
