"""Measures scripts, streams and blocking pops beside Valkey.

Needs Linux with two processors, and what `tests/clients/install` installs: redis-py and Valkey. The sides of a
ratio take turns, and each ratio is the median of the ratios of the turns.
"""

import argparse
import itertools
import shutil
import subprocess
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, partial
from pathlib import Path

import redis
from nodes import cluster
from paired import in_turns, report
from speed import LOAD_CORE, SERVER_CORE, Server, Servers

HERE = Path(__file__).resolve().parent
CLIENTS, POPPERS = 10, 30
POPPED_JOBS, STREAM_LENGTH = 3_000, 10_000
STOP = b"stop"


class Systems(Servers):
    """Each is started when it is first used, and serves all later sections."""

    def start_valkey(self, wrapper: Sequence[str] = ()) -> Server:
        port = self.args.port + next(self.ports)
        pid = self.start(self.args.valkey, port, wrapper)
        return Server("Valkey", [f"127.0.0.1:{port}"], [pid])

    def start_quorate(self, name: str, members: int, proxies: int = 0, wrapper: Sequence[str] = ()) -> Server:
        ring = self.enter_context(cluster(self.args, members, 1024, next(self.ports), wrapper, self.args.set, proxies))
        return Server(name, ring.addresses[-proxies:], [node["pid"] for node in ring.nodes])

    @cached_property
    def valkey(self) -> Server:
        return self.start_valkey()

    @cached_property
    def proxies(self) -> Server:
        return self.start_quorate("two proxies", 5, proxies=2)


def connect(server: Server, count: int) -> list[redis.Redis]:
    """Clients that are spread over the addresses of a server."""
    addresses = itertools.islice(itertools.cycle(server.addresses), count)
    return [redis.Redis.from_url(f"redis://{each}", socket_timeout=30, single_connection_client=True) for each in addresses]


def processor_us(
    args: argparse.Namespace, server: Server, requests: int, words: Sequence[str], wrapper: Sequence[str] = ()
) -> float:
    """Of all processes of the server, per request. `words` are further options of valkey-benchmark, and a command."""
    program, shares = Path(args.valkey).with_name("valkey-benchmark"), len(server.addresses)

    def send(address: str) -> None:
        host, port = address.split(":")
        options = f"-h {host} -p {port} -c {CLIENTS // shares} -n {requests // shares} --csv".split()
        done = subprocess.run([*wrapper, program, *options, *words], capture_output=True, text=True, timeout=60, check=False)
        if done.returncode:
            raise SystemExit(f"{server.name}: {done.stderr.strip()}")

    before = server.processor_seconds()
    with ThreadPoolExecutor(shares) as pool:
        list(pool.map(send, server.addresses))
    return float(server.processor_seconds() - before) * 1e6 / requests


def one_node(args: argparse.Namespace, systems: Systems) -> None:
    servers = systems.start_quorate("one node", 1, wrapper=SERVER_CORE), systems.start_valkey(SERVER_CORE)
    one, other = "redis.call('incr', KEYS[1])", "redis.call('incr', KEYS[2])"
    counters, new_keys = ["-r", "10000"], ["-r", "1000000000"]
    for title, words in {
        'EVAL "return 1" 0': ["EVAL", "return 1", "0"],
        "a script with one INCR": [*counters, "EVAL", f"return {one}", "1", "a:__rand_int__"],
        "a script with INCR on two keys": [*counters, "EVAL", f"{one} return {other}", "2", "a:__rand_int__", "b:__rand_int__"],
        "MSETNX of two keys": [*new_keys, "MSETNX", "c:__rand_int__", "v", "d:__rand_int__", "v"],
    }.items():
        ours, theirs = in_turns(args, [partial(processor_us, args, each, args.requests, words, LOAD_CORE) for each in servers])
        report(f"{title}, node : Valkey", ours, theirs, "us", "of processor time")


def xadd(args: argparse.Namespace, systems: Systems) -> None:
    # The element is as long as the ID, the field and the value of an entry.
    commands = f"XADD stream MAXLEN ~ {STREAM_LENGTH} * f v".split(), ["RPUSH", "list", "x" * 18]
    servers = systems.proxies, systems.valkey

    def cost(server: Server, words: list[str]) -> float:
        # Each turn begins with a list as long as the stream.
        connect(server, 1)[0].ltrim("list", -STREAM_LENGTH, -1)
        return processor_us(args, server, args.requests, words)

    cases = list(itertools.product(servers, commands))
    for server, words in cases:
        processor_us(args, server, STREAM_LENGTH, ["-P", "100", *words])
    adds, pushes, their_adds, their_pushes = in_turns(args, [partial(cost, *case) for case in cases])
    report("XADD : RPUSH, two proxies", adds, pushes, "us", "of processor time")
    report("XADD : RPUSH, Valkey", their_adds, their_pushes, "us", "of processor time")
    report("XADD, two proxies : Valkey", adds, their_adds, "us", "of processor time")


def pops_per_second(args: argparse.Namespace, server: Server, keys: str, is_filled: bool) -> float:
    """Workers wait for all `keys`, which are letters. The last list is filled before, or all get jobs in turn meanwhile."""
    pusher, *clients = connect(server, 1 + POPPERS)
    pusher.delete(*keys)
    if is_filled:
        pusher.lpush(keys[-1], *range(POPPED_JOBS))
    taken: list[tuple[float, bytes]] = []

    def work(client: redis.Redis) -> None:
        while time.monotonic() < deadline:
            if reply := client.execute_command("BRPOP", *keys, 1):
                if reply[1] == STOP:
                    return
                taken.append((time.monotonic(), reply[1]))

    start = time.monotonic()
    deadline = start + args.seconds
    with ThreadPoolExecutor(POPPERS) as pool:
        workers = [pool.submit(work, client) for client in clients]
        pushed = POPPED_JOBS if is_filled else 0
        while pushed < POPPED_JOBS and time.monotonic() < deadline:
            pusher.lpush(keys[pushed % len(keys)], pushed)
            pushed += 1
        pusher.lpush(keys[-1], *[STOP] * POPPERS)
        for worker in workers:
            worker.result()
    left = [job for key in keys for job in pusher.execute_command("LRANGE", key, 0, -1) if job != STOP]
    if sorted(map(int, [job for _, job in taken] + left)) != list(range(pushed)):
        raise SystemExit(f"{server.name}: jobs are lost or doubled")
    return len(taken) / (max(taken)[0] - start) if taken else 0


def pops(args: argparse.Namespace, systems: Systems) -> None:
    cases = list(itertools.product((systems.proxies, systems.valkey), ("c", "abc")))
    for title, is_filled in [("BRPOP c : BRPOP a b c", True), ("pushes to one queue : to three", False)]:
        rates = in_turns(args, [partial(pops_per_second, args, *case, is_filled) for case in cases])
        report(f"{title}, two proxies", rates[0], rates[1], "/s", "")
        report(f"{title}, Valkey", rates[2], rates[3], "/s", "Python limits Valkey")


def main() -> None:
    sections = {run.__name__.replace("_", "-"): run for run in (one_node, xadd, pops)}
    valkey = shutil.which("valkey-server") or HERE.parent / "target/clients/valkey/bin/valkey-server"
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sections", nargs="+", choices=sections)
    parser.add_argument("--program", default="target/release/quorate")
    parser.add_argument("--valkey", default=valkey, help="a valkey-server, with valkey-benchmark beside it")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting for all nodes")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--requests", type=int, default=5_000, help="of a turn in `one-node` and `xadd`")
    parser.add_argument("--seconds", type=float, default=2, help="of a turn in `pops`, at most")
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    with Systems(args) as systems:
        for name in args.sections:
            sections[name](args, systems)


if __name__ == "__main__":
    main()
