"""Compares two programs in what the order of pipelines costs, and times SORT beside a pipeline of the same reads.

Needs Linux and redis-py. Each program has five members and a proxy. They take turns on the same requests, and each
ratio is the median of the ratios of the turns. Processor time is that of all nodes, for one key.
"""

import argparse
import contextlib
import random
import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import accumulate, product
from statistics import median

from geo import cpu_seconds
from nodes import Cluster, cluster
from resp import Replies, encode

MEMBERS, CONNECTIONS, KEYS, SORTED = 5, 12, 100_000, 3_000
VALUE = b"v" * 100
ZIPF = list(accumulate(rank**-0.99 for rank in range(1, KEYS + 1)))
PATHS = {"a proxy": slice(MEMBERS, None), "3 members": slice(0, 3)}

Commands = list[list[bytes]]
Shape = Callable[[list[bytes]], Commands]


def sets(keys: list[bytes]) -> Commands:
    return [[b"SET", key, VALUE] for key in keys]


def gets(keys: list[bytes]) -> Commands:
    return [[b"GET", key] for key in keys]


def mset(keys: list[bytes]) -> Commands:
    return [[b"MSET", *(word for key in keys for word in (key, VALUE))]]


def updates(keys: list[bytes]) -> Commands:
    return [[b"HSET", key, b"field", b"%d" % random.getrandbits(32)] for key in keys]


def mixed(keys: list[bytes]) -> Commands:
    return [random.choice((gets, sets))([key])[0] for key in keys]


@dataclass(frozen=True)
class Row:
    shape: Shape
    # These run on the same keys first, through each of the nodes, and are not measured.
    before: tuple[Shape, ...] = ()


ROWS = {
    "leased": Row(gets, (mset, gets, gets)),
    "misses": Row(gets),
    "SET": Row(sets),
    "MSET": Row(mset),
    "HSET": Row(updates),
    "DEL": Row(lambda keys: [[b"DEL", *keys]], (mset,)),
    "mixed": Row(mixed, (mset,)),
    "MULTI": Row(lambda keys: [[b"MULTI"], *updates(keys), [b"EXEC"]]),
}


def send(addresses: list[str], pipelines: list[Commands]) -> float:
    """Each connection has one pipeline under way. Returns the median wait in milliseconds."""
    unsent = [(b"".join(map(encode, commands)), len(commands)) for commands in pipelines]
    waits: list[float] = []
    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())

        def begin(connection: socket.socket) -> None:
            if unsent:
                request, count = unsent.pop()
                selector.register(connection, selectors.EVENT_READ, (connection, Replies(), count, time.perf_counter()))
                connection.sendall(request)

        for place in range(CONNECTIONS):
            host, port = addresses[place % len(addresses)].split(":")
            begin(stack.enter_context(socket.create_connection((host, int(port)))))
        while len(waits) < len(pipelines):
            ready = selector.select(60)
            if not ready:
                raise SystemExit("no reply")
            for connection, replies, count, start in (key.data for key, _ in ready):
                replies.feed(connection.recv(1 << 16))
                if replies.errors:
                    raise SystemExit(replies.errors[0])
                if replies.count == count:
                    waits.append(1000 * (time.perf_counter() - start))
                    selector.unregister(connection)
                    begin(connection)
    return median(waits)


def turn(ring: Cluster, path: str, row: Row, chosen: list[list[bytes]]) -> tuple[float, float]:
    """The microseconds of processor time for a key, and the wait for a pipeline."""
    addresses = ring.addresses[PATHS[path]]
    for shape, address in product(row.before, addresses):
        send([address], [shape(keys) for keys in chosen])
    pipelines = [row.shape(keys) for keys in chosen]
    time.sleep(0.1)
    start = cpu_seconds(ring)
    wait_ms = send(addresses, pipelines)
    # Releases and unlocks follow the replies.
    time.sleep(0.02)
    return (cpu_seconds(ring) - start) * 1e6 / sum(map(len, chosen)), wait_ms


def ratio(pairs: list[tuple[float, float]], unit: str) -> str:
    ours, theirs = (median(side) for side in zip(*pairs, strict=True))
    return f"{ours:7.1f} : {theirs:6.1f} {unit} = {median(one / other for one, other in pairs):5.2f}"


@contextlib.contextmanager
def rings(args: argparse.Namespace) -> Iterator[list[Cluster]]:
    with contextlib.ExitStack() as stack:
        both = [argparse.Namespace(program=program, port=args.port, cgroup=None) for program in (args.new, args.old)]
        start = partial(cluster, count=MEMBERS, mib=1024, settings=["persist=off"], proxies=1)
        yield [stack.enter_context(start(own, port=10 * place)) for place, own in enumerate(both)]


def compare(args: argparse.Namespace, both: list[Cluster], name: str) -> None:
    for path, (spread, weights) in product(PATHS, (("uniform", None), ("Zipf", ZIPF))):
        turns = []
        for number in range(args.turns):
            draw = partial(random.choices, range(KEYS), cum_weights=weights, k=args.depth)
            chosen = [[f"{name}:{key}".encode() for key in draw()] for _ in range(args.keys // args.depth)]
            step = -1 if number % 2 else 1
            turns.append([turn(ring, path, ROWS[name], chosen) for ring in both[::step]][::step])
        times, waits = ([(new[part], old[part]) for new, old in turns] for part in (0, 1))
        print(f"{name:7}{path:10}{spread:8}{ratio(times, 'µs')}   wait {ratio(waits, 'ms')}", flush=True)


def sort(args: argparse.Namespace, ring: Cluster) -> None:
    names = [b"product:%d" % number for number in range(SORTED)]
    send(ring.addresses, [updates(names), [[b"SADD", b"ids", *(b"%d" % number for number in range(SORTED))]]])
    sorting = [[b"SORT", b"ids", b"BY", b"product:*->field", b"LIMIT", b"0", b"2"]]
    reading = [[b"HGET", name, b"field"] for name in names]
    done = threading.Event()

    def write() -> None:
        while not done.wait(0.05):
            ring.clients[1].hset(random.choice(names), "other", random.getrandbits(32))

    writer = threading.Thread(target=write, daemon=True)
    for title in ("alone", "beside a writer"):
        for path, nodes in PATHS.items():
            timed = partial(send, ring.addresses[nodes])
            pairs = [(timed([sorting]), timed([reading])) for _ in range(5 * args.turns)]
            print(f"SORT : pipeline, {path}, {title}: {ratio(pairs, 'ms')}", flush=True)
        if not writer.is_alive():
            writer.start()
    done.set()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("new", help="the program to measure")
    parser.add_argument("old", help="the program to compare it with")
    parser.add_argument("--only", nargs="+", choices=[*ROWS, "SORT"], default=[*ROWS, "SORT"], help="these rows")
    parser.add_argument("--depth", type=int, default=16, help="the keys of a pipeline")
    parser.add_argument("--keys", type=int, default=10_000, help="the keys of a turn")
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    args = parser.parse_args()
    with rings(args) as both:
        for name in args.only:
            if name == "SORT":
                sort(args, both[0])
            else:
                compare(args, both, name)


if __name__ == "__main__":
    main()
