"""The limit of a workload: what its requests would need with one shared cache, and without any waiting."""

import statistics

from engine import Machine
from prefix_cache import PrefixCache
from servers import Chat, prompt_of


def limit_figures(chats: list[Chat], machines: list[Machine]) -> dict[str, float]:
    """The cache is as large as those of all machines together, and the fastest machine reads the rest of each prompt at once."""
    cache = PrefixCache(sum(machine.cache_bytes for machine in machines))
    bytes_per_second = max(machine.prefill_bytes_per_second / machine.slowdown for machine in machines)
    blocks, hits, unread_bytes = 0, 0, []
    for chat in chats:
        change = cache.add(prompt_of(chat.messages))
        if chat.is_counted:
            blocks, hits = blocks + len(change.blocks), hits + change.hits
            unread_bytes.append(change.unread_bytes)
    return {"limit_cached_percent": 100 * hits / blocks, "limit_first_token_mean_ms": 1000 * statistics.fmean(unread_bytes) / bytes_per_second}
