"""Measures fill tokens and tags on three nodes. Needs Linux, redis-py, redis-benchmark and valkey-server."""

import argparse
import itertools
import random
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import median

import redis
from launcher import launched
from nodes import Cluster, cluster
from paired import in_turns, report

VALUE = "v" * 100
CLIENTS, KEYS, REQUESTS_PER_S, TTL_MS = 150, 1000, 1000, 1000
# Reads a key through the cache, and runs the query if it has to.
Lookup = Callable[[redis.Redis, str, Callable[[], str]], None]


def populate(ring: Cluster, prefix: str, count: int, tags: str) -> None:
    """Fills keys that are numbered as redis-benchmark numbers them. redis-py would be the bottleneck."""

    def fill(first: int) -> None:
        keys = [f"{prefix}{number:012}" for number in range(first, min(first + 250, count))]
        host, port = random.choice(ring.addresses).split(":")
        with socket.create_connection((host, int(port))) as client, client.makefile() as replies:
            client.sendall("".join(f"QUORATE FETCH {key} TAGS {tags}\r\n" for key in keys).encode())
            # A miss has six lines, and ends with the token.
            tokens = [line.strip() for line in itertools.islice(replies, 5, 6 * len(keys), 6)]
            pairs = zip(keys, tokens, strict=True)
            client.sendall("".join(f"QUORATE FILL {key} {token} {VALUE} PX 3600000\r\n" for key, token in pairs).encode())
            if (outcomes := set(itertools.islice(replies, len(keys)))) != {":1\n"}:
                raise SystemExit(f"fills have failed: {outcomes}")

    with ThreadPoolExecutor(192) as pool:
        list(pool.map(fill, range(0, count, 250)))


def hits(args: argparse.Namespace, ring: Cluster) -> None:
    def rate(command: str, depth: int) -> float:
        options = f"-p {args.port} -c 16 -P {depth} -r {KEYS} -n {20_000 + 10_000 * depth} --csv {command}"
        output = subprocess.run(["redis-benchmark", *options.split()], capture_output=True, text=True, check=True).stdout
        return float(output.splitlines()[-1].split(",")[1].strip('"'))

    populate(ring, "entry:", KEYS, "2 red blue")
    ring.clients[0].mset({f"plain:{number:012}": VALUE for number in range(KEYS)})
    commands = "QUORATE FETCH entry:__rand_int__ TAGS 2 red blue", "GET plain:__rand_int__"
    for depth in (1, 16):
        fetches, gets = in_turns(args, [partial(rate, command, depth) for command in commands])
        report(f"FETCH with two tags : GET, pipelines of {depth}", fetches, gets, "/s", "target >= 0.7")


def tags(args: argparse.Namespace, ring: Cluster) -> None:
    """Each entry has nine tags, so that one set of entries gives nine samples."""
    client, names = ring.clients[0], [f"t{number}" for number in range(9)]

    def time_ms(command: str, left: Iterator[str]) -> float:
        for _ in range(20):
            client.incr("warm")
        start = time.perf_counter()
        if client.execute_command(*command.split(), next(left)) != 1:
            raise SystemExit(f"{command} has found nothing")
        return 1000 * (time.perf_counter() - start)

    start = time.monotonic()
    populate(ring, "tagged:", args.entries, f"{len(names)} {' '.join(names)}")
    print(f"{args.entries / (time.monotonic() - start):,.0f} entries/s were fetched and filled", flush=True)
    client.mset(dict.fromkeys(names, VALUE))
    time.sleep(2)
    measures: list[Callable[[], float]] = [partial(time_ms, name, iter(names)) for name in ("QUORATE INVALIDATE TAGS", "DEL")]
    ours, deletes = in_turns(argparse.Namespace(turns=len(names)), measures)
    report(f"a tag of {args.entries:,} entries : DEL", ours, deletes, "ms", "target <= 2")


def get_and_set(client: redis.Redis, key: str, query: Callable[[], str]) -> None:
    if client.get(key) is None:
        client.set(key, query(), px=TTL_MS)


def fetch_and_fill(stale_ms: int, client: redis.Redis, key: str, query: Callable[[], str]) -> None:
    _, value, token = client.execute_command("QUORATE", "FETCH", key)
    if token:
        client.execute_command("QUORATE", "FILL", key, token, query(), "PX", TTL_MS, "STALE", stale_ms)
    elif value is None:
        query()


def replay(args: argparse.Namespace, clients: list[redis.Redis], lookup: Lookup, query_ms: int) -> str:
    """Every call sends the same requests at the same times."""
    weights = [rank**-args.skew for rank in range(1, KEYS + 1)]
    keys = random.Random(1).choices(range(KEYS), weights, k=args.seconds * REQUESTS_PER_S)
    queries: list[int] = []

    def query(key: int) -> str:
        queries.append(key)
        time.sleep(query_ms / 1000)
        return VALUE

    def request(number: int, key: int) -> float:
        due = start + number / REQUESTS_PER_S
        time.sleep(max(0, due - time.monotonic()))
        lookup(clients[number % len(clients)], f"{start}:{key}", partial(query, key))
        return 1000 * (time.monotonic() - due)

    start = time.monotonic() + 1
    with ThreadPoolExecutor(CLIENTS) as pool:
        times = list(pool.map(request, itertools.count(), keys))
    latency = f"median {median(times):.1f} ms, mean {sum(times) / len(times):.1f} ms"
    return f"{len(queries):6,} queries for {len(keys):,} requests, {queries.count(0):4} of the hottest key; {latency}"


def source(args: argparse.Namespace, ring: Cluster) -> None:
    def connect(addresses: list[str]) -> list[redis.Redis]:
        clients = [redis.from_url(f"redis://{address}", max_connections=CLIENTS) for address in addresses]
        for pool in (client.connection_pool for client in clients):
            for connection in [pool.get_connection() for _ in range(CLIENTS)]:
                pool.release(connection)
        return clients

    with launched("valkey-server", args.port - 1):
        valkey, nodes = connect([f"127.0.0.1:{args.port - 1}"]), connect(ring.addresses)
        cases: list[tuple[str, list[redis.Redis], Lookup]] = [
            ("Valkey, GET and SET", valkey, get_and_set),
            ("FETCH and FILL", nodes, partial(fetch_and_fill, 0)),
            ("the same with STALE", nodes, partial(fetch_and_fill, 10_000)),
        ]
        for query_ms, (title, clients, lookup) in itertools.product((20, 200), cases):
            print(f"{query_ms:3} ms, {title:20} {replay(args, clients, lookup, query_ms)}", flush=True)


def main() -> None:
    sections = {run.__name__: run for run in (hits, source, tags)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="a release build of quorate")
    parser.add_argument("--only", nargs="+", choices=sections, default=list(sections), help="these sections")
    parser.add_argument("--turns", type=int, default=15, help="for `hits`")
    parser.add_argument("--seconds", type=int, default=15, help="of each load in `source`")
    parser.add_argument("--skew", type=float, default=1.2, help="the exponent of its Zipf distribution")
    parser.add_argument("--entries", type=int, default=1_000_000, help="for `tags`")
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port; Valkey takes the one before")
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    with cluster(args, 3, 2048) as ring:
        for name in args.only:
            sections[name](args, ring)


if __name__ == "__main__":
    main()
