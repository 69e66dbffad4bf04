"""Compares two programs in what the order of writes, transactions and large values cost.

Needs Linux and redis-py. Each program has a ring of three nodes. They take turns, and each ratio is the
median of the ratios of the turns, because the speed of a shared machine changes within seconds.
"""

import argparse
import contextlib
import multiprocessing
import random
import selectors
import socket
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from statistics import median

import redis
from nodes import MIB, Cluster, cluster, resident_mib
from redis.client import Pipeline

CLIENTS = 12
SMALL, LARGE = 1_000, 100_000
# Of `quorate bench`.
KEY_BYTES, VALUE_BYTES = 16, 100
TWO_KEYS = "redis.call('zadd', KEYS[1], redis.call('incr', KEYS[2]), ARGV[1])"


@contextlib.contextmanager
def rings(args: argparse.Namespace, count: int = 3) -> Iterator[list[Cluster]]:
    """A new ring of each program, so that a section does not pay for the records of the one before."""
    with contextlib.ExitStack() as stack:
        both = [argparse.Namespace(program=program, port=args.port, cgroup=None) for program in (args.new, args.old)]
        yield [stack.enter_context(cluster(own, count, 2048, 10 * place)) for place, own in enumerate(both)]


def in_turns(args: argparse.Namespace, measures: list[Callable[[], float]]) -> list[list[float]]:
    """The results of each measure. Every second turn is in reverse order."""
    results: list[list[float]] = [[] for _ in measures]
    order = list(enumerate(measures))
    for _ in range(args.turns):
        for place, measure in order:
            results[place].append(measure())
        order.reverse()
    return results


def report(title: str, ours: list[float], theirs: list[float], unit: str, note: str) -> None:
    ratios = [one / other if other else float("inf") for one, other in zip(ours, theirs, strict=True)]
    digits = 2 if unit == "ms" else 0
    figures = f"{median(ours):10,.{digits}f} : {median(theirs):10,.{digits}f} {unit}"
    print(f"{title:50}{figures} = {median(ratios):6.2f} x ({min(ratios):.2f} to {max(ratios):.2f})  {note}", flush=True)


def load(args: argparse.Namespace, ring: Cluster, options: str) -> float:
    """Requests per second. The same program generates the load for both rings."""
    result = Cluster(args.new, ring.nodes).load(f"{options} --warmup 0s --seed {random.getrandbits(32)}").result()
    if result["failed"]:
        raise SystemExit(f"{ring.program}: {result['failed']} failed: {result['errors']}")
    return result["goodput"]


def plain(args: argparse.Namespace) -> None:
    with rings(args) as both:
        for ring in both:
            load(args, ring, "--populate --pipeline 16 --requests 1000")
        for name, ratio in (("GET", "1:0"), ("SET", "0:1"), ("INCR", "0:1 --write incr --key-size 17")):
            for depth in (1, 16):
                options = f"--ratio {ratio} --no-populate --pipeline {depth} --duration {args.turn_ms}ms"
                new, old = in_turns(args, [partial(load, args, ring, options) for ring in both])
                report(f"{name}, pipelines of {depth}, new : old", new, old, "/s", "target >= 0.95")


def rights(args: argparse.Namespace) -> None:
    with tempfile.NamedTemporaryFile("w") as users:
        print("user default on nopass ~other:* ~k* +@all -@dangerous", file=users, flush=True)
        own = argparse.Namespace(program=args.new, port=args.port, cgroup=None)
        with rings(args) as both, cluster(own, 3, 2048, 20, settings=[f"acl_file={users.name}"]) as limited:
            for name, ratio in (("SET", "0:1"), ("GET", "1:0")):
                options = f"--ratio {ratio} --keys 1000 --no-populate --pipeline 16 --duration {args.turn_ms}ms"
                checked, new, old = in_turns(args, [partial(load, args, ring, options) for ring in (limited, *both)])
                report(f"{name}, new : old", new, old, "/s", "")
                report(f"{name}, new with a limited user : old", checked, old, "/s", "target >= 0.98")


def send_all(ring: Cluster, template: bytes, count: int) -> tuple[float, Counter[bytes]]:
    """Sends a command once for each of so many keys, by 48 clients without pipelines. Returns the rate and the replies."""
    replies: Counter[bytes] = Counter()
    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        numbers = iter(range(count))
        addresses = [address.split(":") for address in ring.addresses * 16]
        ready = [stack.enter_context(socket.create_connection((host, int(port)))) for host, port in addresses]
        for client in ready:
            selector.register(client, selectors.EVENT_READ, client)
        start = time.perf_counter()
        while replies.total() < count:
            for client, number in zip(ready, numbers, strict=False):
                client.sendall(template % number + b"\r\n")
            ready = [key.data for key, _ in selector.select(60)]
            if not ready:
                raise SystemExit(f"{ring.program} does not reply")
            replies.update(client.recv(4096).strip() for client in ready)
        return count / (time.perf_counter() - start), replies


def on_live_keys(args: argparse.Namespace, ring: Cluster, template: str) -> float:
    """The rate of a command that finds a value each time. With random keys, most deletes would find none."""
    key, count = f"{random.getrandbits(32)}:%d", 8 * args.turn_ms
    ring.clients[0].mset({key % number: 0 for number in range(count)})
    rate, replies = send_all(ring, template.format(key).encode(), count)
    if set(replies) != {b":1"}:
        raise SystemExit(f"{ring.program}: {template}: {replies}")
    return rate


def deletes(args: argparse.Namespace) -> None:
    with rings(args) as both:
        templates = ("INCR {}", "DEL {}", "EXPIRE {} 1000")
        rates = in_turns(args, [partial(on_live_keys, args, ring, template) for ring in both for template in templates])
        new, old = rates[:3], rates[3:]
        for place, name in enumerate(template.split()[0] for template in templates):
            report(f"{name}, new : old", new[place], old[place], "/s", "")
            if name != "INCR":
                report(f"{name} : INCR, new", new[place], new[0], "/s", "target >= 1")


def records(args: argparse.Namespace) -> None:
    requests = 1000 * args.turn_ms
    for count in (1, 3):
        with rings(args, count) as both:
            before = [resident_mib(ring.nodes[0]["pid"]) for ring in both]
            for ring in both:
                load(args, ring, f"--ratio 0:1 --keys 1000000000 --pipeline 64 --connections 4 --requests {requests}")
            # Until the nodes have returned the memory of their buffers.
            time.sleep(10)
            growth = [(resident_mib(ring.nodes[0]["pid"]) - mib) * MIB for ring, mib in zip(both, before, strict=True)]
            keys = [ring.metric("store_keys")[0] for ring in both]
            new, old = (total / number - KEY_BYTES - VALUE_BYTES for total, number in zip(growth, keys, strict=True))
            title = f"bytes per record, ring of {count}, new : old"
            print(f"{title:50}{new:10.1f} : {old:10.1f} beyond key and value  target <= 48", flush=True)


def shared_counter(pipeline: Pipeline, client: int) -> None:
    pipeline.incr("shared").incr(f"own:{client}")


def shared_sets(pipeline: Pipeline, _client: int) -> None:
    for number in random.sample(range(10_000), 100):
        pipeline.set(f"key:{number}", "v" * VALUE_BYTES)


def own_sets(pipeline: Pipeline, client: int) -> None:
    for number in range(100):
        pipeline.set(f"key:{client}:{number}", "v" * VALUE_BYTES)


def transact(fill: Callable[[Pipeline, int], None], client: int, address: str, until: float) -> Counter[str]:
    """Counts commits as `OK`, and errors by their first word."""
    outcomes: Counter[str] = Counter()
    with redis.from_url(f"redis://{address}", retry=None, socket_timeout=60) as connection:
        while time.monotonic() < until:
            pipeline = connection.pipeline()
            fill(pipeline, client)
            try:
                pipeline.execute()
                outcomes["OK"] += 1
            except redis.ResponseError as error:
                outcomes[str(error).rpartition("caused error: ")[2].split()[0]] += 1
    return outcomes


def transactions(args: argparse.Namespace) -> None:
    with multiprocessing.Pool(CLIENTS) as pool, rings(args) as both:

        def rate(ring: Cluster, fill: Callable[[Pipeline, int], None], errors: Counter[str]) -> float:
            start = time.monotonic()
            work = [(fill, client, ring.addresses[client % 3], start + args.turn_ms / 1000) for client in range(CLIENTS)]
            outcomes = sum(pool.starmap(transact, work, chunksize=1), Counter())
            commits = outcomes.pop("OK", 0)
            errors.update(outcomes)
            return commits / (time.monotonic() - start)

        for title, fill in (
            ("MULTI with a shared counter", shared_counter),
            ("100 SETs of 10,000 keys", shared_sets),
            ("100 SETs of a client's own keys", own_sets),
        ):
            errors: list[Counter[str]] = [Counter(), Counter()]
            new, old = in_turns(args, [partial(rate, ring, fill, own) for ring, own in zip(both, errors, strict=True)])
            report(f"{title}, new : old", new, old, "/s", f"errors {dict(errors[0])} : {dict(errors[1])}")


def transfer(client: int, address: str, until: float, accounts: int, watched: int) -> list[float | str]:
    """Changes accounts under WATCH. Returns how long each change took with its retries, or its error."""
    rng = random.Random(client + int(until))
    times: list[float | str] = []
    with redis.from_url(f"redis://{address}", retry=None, socket_timeout=60) as connection:
        while (begun := time.monotonic()) < until:
            keys = [f"account:{number}" for number in rng.sample(range(accounts), watched)]

            def move(pipeline: Pipeline, keys: list[str] = keys) -> None:
                pipeline.mget(keys)
                pipeline.multi()
                for key in keys:
                    pipeline.incr(key)

            try:
                connection.transaction(move, *keys)
                times.append(time.monotonic() - begun)
            except redis.ResponseError as error:
                times.append(str(error))
    return times


def watches(args: argparse.Namespace) -> None:
    with multiprocessing.Pool(CLIENTS) as pool, rings(args) as both:

        def rate(ring: Cluster, accounts: int, watched: int, times: list[float | str]) -> float:
            start = time.monotonic()
            until = start + args.turn_ms / 1000
            work = [(client, ring.addresses[client % 3], until, accounts, watched) for client in range(CLIENTS)]
            done = [took for own in pool.starmap(transfer, work, chunksize=1) for took in own]
            times.extend(done)
            return sum(isinstance(took, float) for took in done) / (time.monotonic() - start)

        for accounts, watched in ((2, 2), (10, 2), (10, 5)):
            times: list[list[float | str]] = [[], []]
            measures = [partial(rate, ring, accounts, watched, own) for ring, own in zip(both, times, strict=True)]
            new, old = in_turns(args, list(measures))
            passed = [sorted(took for took in own if isinstance(took, float)) for own in times]
            p99 = " : ".join(f"{1000 * own[len(own) * 99 // 100]:.0f}" for own in passed if own)
            errors = " : ".join(str(dict(Counter(took for took in own if isinstance(took, str)))) for own in times)
            report(f"WATCH of {watched} among {accounts} keys, new : old", new, old, "/s", f"p99 {p99} ms, errors {errors}")


def element(number: int) -> str:
    return f"{number:050}"


def fill_collections(client: redis.Redis, size: int) -> None:
    for first in range(0, size, 10_000):
        elements = [element(number) for number in range(first, min(first + 10_000, size))]
        client.rpush(f"list:{size}", *elements)
        client.zadd(f"ranking:{size}", dict.fromkeys(elements, 0))
        client.hset(f"one:{size}", mapping=dict.fromkeys(elements, 0))
        client.hset(f"all:{size}", mapping=dict.fromkeys(elements, 0))
        client.hexpire(f"all:{size}", 3600, *elements)
    client.hexpire(f"one:{size}", 3600, element(0))


def latency(args: argparse.Namespace, ring: Cluster, size: int, commands: list[list[str]]) -> float:
    """The median in milliseconds, through each node in turn."""
    times: list[float] = []
    until = time.monotonic() + args.turn_ms / 10_000
    while not times or time.monotonic() < until:
        for client in ring.clients:
            name, start = element(random.randrange(size)), time.perf_counter()
            for words in commands:
                client.execute_command(*(word.format(size=size, element=name) for word in words))
            times.append(1000 * (time.perf_counter() - start))
    return median(times)


def sizes(args: argparse.Namespace) -> None:
    cases = {
        "two LMOVEs": [
            ["LMOVE", "list:{size}", "taken:{size}", "LEFT", "RIGHT"],
            ["LMOVE", "taken:{size}", "list:{size}", "LEFT", "RIGHT"],
        ],
        "two-key script": [["EVAL", TWO_KEYS, "2", "ranking:{size}", "count:{size}", "{element}"]],
        "HINCRBY, one field TTL": [["HINCRBY", "one:{size}", "{element}", "1"]],
        "HINCRBY, all field TTLs": [["HINCRBY", "all:{size}", "{element}", "1"]],
        "HGET, all field TTLs": [["HGET", "all:{size}", "{element}"]],
    }
    with rings(args) as both:
        places = [(ring, size) for ring in both for size in (LARGE, SMALL)]
        for ring, size in places:
            fill_collections(ring.clients[0], size)
        for title, commands in cases.items():
            times = in_turns(args, [partial(latency, args, ring, size, commands) for ring, size in places])
            report(f"{title}, {LARGE:,} : {SMALL:,}, new", times[0], times[1], "ms", "target <= 2")
            report(f"{title}, {LARGE:,} : {SMALL:,}, old", times[2], times[3], "ms", "")


def main() -> None:
    sections = {run.__name__: run for run in (plain, rights, deletes, records, transactions, watches, sizes)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("new", help="the program to measure")
    parser.add_argument("old", help="the program to compare it with")
    parser.add_argument("--only", nargs="+", choices=sections, default=list(sections), help="these sections")
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--turn-ms", type=int, default=1000, help="the length of a turn; it also scales counts of keys")
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    args = parser.parse_args()
    for name in args.only:
        sections[name](args)


if __name__ == "__main__":
    main()
