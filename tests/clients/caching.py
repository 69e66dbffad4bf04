"""The client-side cache of redis-py, with writes through another node. Arguments: the addresses of two nodes."""

import sys
import time
from collections.abc import Callable

import redis
from redis.cache import CacheConfig


def eventually(what: str, is_true: Callable[[], bool]) -> None:
    # Shorter than a lease, whose end would hide a lost invalidation.
    deadline = time.monotonic() + 30
    while not is_true():
        assert time.monotonic() < deadline, what
        time.sleep(0.01)


def main() -> None:
    near, far = (redis.Redis.from_url(f"redis://{address}") for address in sys.argv[1:])
    cached = redis.Redis.from_url(f"redis://{sys.argv[1]}", protocol=3, cache_config=CacheConfig())

    def served() -> int:
        stats = near.info("stats")
        return int(stats["keyspace_hits"] + stats["keyspace_misses"])

    def check(read: Callable[[redis.Redis], object], write: Callable[[], object]) -> None:
        start, old = served(), read(near)
        assert served() > start

        def is_cached() -> bool:
            before = served()
            return read(cached) == old and served() == before

        eventually("the value is cached", is_cached)
        write()
        new = read(near)
        assert new != old
        eventually("the cache has the new value", lambda: read(cached) == new)

    far.mset({"a": 1, "b": 1})
    far.hset("h", "f", "1")
    check(lambda client: client.get("a"), lambda: far.set("a", 2))
    check(lambda client: client.get("a"), lambda: far.rename("b", "a"))
    check(lambda client: client.mget("a", "b"), lambda: far.incr("b"))
    check(lambda client: client.hgetall("h"), lambda: far.hset("h", "g", "2"))
    check(lambda client: client.get("a"), far.flushall)


if __name__ == "__main__":
    main()
