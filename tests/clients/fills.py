"""Runs the Python helper of docs/caching.md, which the caller saves as helper.py. The arguments are nodes."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

import redis
from helper import cached, invalidate

options = ({"protocol": 2}, {"protocol": 3}, {"decode_responses": True})
caches = [redis.from_url(f"redis://{node}", **own) for node, own in zip(sys.argv[1:], options, strict=True)]
cache, queries = caches[0], []


def slow():
    queries.append(1)
    time.sleep(0.3)
    return {"price": 1}


def overtaken():
    invalidate(caches[1], "prices")
    return "old"


with ThreadPoolExecutor(30) as pool:
    pages = list(pool.map(lambda own: cached(own, "page", slow, 600_000, tags=["prices"]), caches * 10))
assert pages == [{"price": 1}] * 30 and len(queries) == 1, (pages, queries)

invalidate(cache, "prices")
assert cached(cache, "page", overtaken, 600_000, tags=["prices"]) == "old"
assert cached(cache, "page", lambda: None, 1, stale_ms=600_000) is None
time.sleep(0.1)
assert cached(cache, "page", lambda: [cached(caches[2], "page", slow, 1)], 600_000) == [None]
assert cached(cache, "page", slow, 600_000) == [None]

TestCase().assertRaises(ZeroDivisionError, cached, cache, "failed", lambda: 1 / 0, 600_000)
assert not cache.exists("failed")

# The value in hand is returned: beside a key of old code, if it is too large, and if the source fails.
cache.set("old", "x")
assert cached(cache, "old", lambda: 1, 600_000) == 1
assert len(cached(cache, "large", lambda: "x" * 17_000_000, 600_000)) == 17_000_000 and not cache.exists("large")
assert cached(cache, "stale", lambda: 2, 1, stale_ms=600_000) == 2
time.sleep(0.1)
assert cached(cache, "stale", lambda: 1 / 0, 600_000) == 2
print("all passed")
