"""Compares what a GEOSEARCH with ten results costs among 200,000 places and among 2,000.

Needs Linux and redis-py. Both sets cover the same area and have the same homes. Their searches take turns in one run,
through each of five members and a proxy.
"""

import argparse
import itertools
import json
import random
import statistics
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import redis
from nodes import Cluster, cluster

SIZES = (2_000, 200_000)
RESULTS = 10
Search = list[str | float]
Form = Callable[[redis.Redis, str, list[float]], Search]


def point() -> list[float]:
    return [random.uniform(10, 14), random.uniform(48, 52)]


def nearest(client: redis.Redis, key: str, center: list[float]) -> Search:
    """The nearest ten in a circle that holds most of the set."""
    return ["GEOSEARCH", key, "FROMLONLAT", *center, "BYRADIUS", 300, "km", "ASC", "COUNT", RESULTS]


def narrow(client: redis.Redis, key: str, center: list[float]) -> Search:
    """All places of a circle that holds exactly ten."""
    found = client.execute_command(*nearest(client, key, center)[:-1], RESULTS + 1, "WITHDIST")
    radius = statistics.mean(float(distance) for _, distance in found[-2:])
    return ["GEOSEARCH", key, "FROMLONLAT", *center, "BYRADIUS", radius, "km", "ASC"]


def homes(ring: Cluster, key: str) -> list[str]:
    command = [ring.program, "ring", "owners", key, "--json", "--socket", ring.nodes[0]["socket"]]
    return sorted(json.loads(subprocess.check_output(command))["homes"])


def keys_with_same_homes(ring: Cluster) -> list[str]:
    """Otherwise a node would answer one search itself, and pass on the other."""
    wanted = homes(ring, "few")
    names = (f"many:{number}" for number in itertools.count())
    return ["few", next(key for key in names if homes(ring, key) == wanted)]


def cpu_seconds(ring: Cluster) -> float:
    threads = (thread for node in ring.nodes for thread in Path(f"/proc/{node['pid']}/task").iterdir())
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


def turn(ring: Cluster, client: redis.Redis, searches: list[Search]) -> tuple[float, float]:
    """The median latency, and the processor time of all nodes for one search."""
    before = cpu_seconds(ring)
    latencies = []
    for search in searches:
        begun = time.perf_counter()
        client.execute_command(*search)
        latencies.append(time.perf_counter() - begun)
    return statistics.median(latencies), (cpu_seconds(ring) - before) / len(searches)


def compare(ring: Cluster, keys: list[str], form: Form, args: argparse.Namespace) -> None:
    centers = [point() for _ in range(args.searches)]
    both = [[form(ring.clients[0], key, center) for center in centers] for key in keys]
    counts = [len(ring.clients[0].execute_command(*search)) for searches in both for search in searches]
    print(f"{form.__name__}: {min(counts)} to {max(counts)} results")
    for node, client in zip(ring.nodes, ring.clients, strict=True):
        turns = [[turn(ring, client, searches) for searches in both] for _ in range(args.turns)]
        line = f"  {node['id']:8} {'home' if node['id'] in homes(ring, keys[0]) else '':4}"
        for figure, name in enumerate(("latency", "processor time")):
            few, many = (statistics.median(pair[size][figure] for pair in turns) for size in (0, 1))
            ratio = statistics.median(pair[1][figure] / pair[0][figure] for pair in turns)
            line += f"  {name} {few * 1e6:.0f} -> {many * 1e6:.0f} us, {ratio:.2f} x"
        print(line)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--turns", type=int, default=7)
    parser.add_argument("--searches", type=int, default=50, help="in each turn")
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    random.seed(1)
    with cluster(args, 5, 1024, proxies=1) as ring:
        for client in ring.clients:
            client.response_callbacks.clear()
        keys = keys_with_same_homes(ring)
        for key, size in zip(keys, SIZES, strict=True):
            for first in range(0, size, 1_000):
                places = (word for number in range(first, first + 1_000) for word in (*point(), f"place:{number}"))
                ring.clients[0].execute_command("GEOADD", key, *places)
        for form in (narrow, nearest):
            compare(ring, keys, form, args)


if __name__ == "__main__":
    main()
