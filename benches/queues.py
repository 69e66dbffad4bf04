"""Measures one job queue through one, two and six proxies of five members, beside Valkey and another program.

Needs Linux, and what `tests/clients/install` installs: redis-py, Valkey, Bull and BullMQ. The sides take turns, and each ratio
is the median of the ratios of the turns.
"""

import argparse
import contextlib
import select
import shutil
import socket
import subprocess
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle, islice
from statistics import median

from nodes import Cluster, cluster
from paired import in_turns, report
from resp import encode
from results import record
from scripts import HERE, Systems, connect
from speed import Server

MEMBERS, WORKERS = 5, 12
REPLY_WAIT_MAX_S = 60
PROCESSOR = "ms of processor time"
COUNTED = {"packets": "peer_packets_sent_total", "updates": "updates_applied_total"}

# As in Bull, the hash and the lock of a job are not among the declared keys. ARGV[1] is the prefix of their names.
QUEUE_KEYS = b"id", b"wait", b"active", b"completed", b"paused"
ADD = """
local id = redis.call('incr', KEYS[1])
redis.call('hset', ARGV[1] .. id, 'data', ARGV[2])
redis.call('lpush', KEYS[2], id)
return id
"""
TAKE = """
if redis.call('exists', KEYS[5]) == 1 then return false end
local id = redis.call('rpoplpush', KEYS[2], KEYS[3])
if not id then return false end
redis.call('set', ARGV[1] .. id .. ':lock', ARGV[2], 'PX', 30000)
return {id, redis.call('hget', ARGV[1] .. id, 'data')}
"""
FINISH = """
local job = ARGV[1] .. ARGV[3]
if redis.call('get', job .. ':lock') ~= ARGV[2] then return 0 end
redis.call('del', job .. ':lock')
redis.call('lrem', KEYS[3], -1, ARGV[3])
redis.call('hset', job, 'result', 'done')
return redis.call('zadd', KEYS[4], ARGV[3], ARGV[3])
"""


def worker(shas: list[bytes], prefix: bytes, deadline: float) -> Generator[bytes, bytes, None]:
    """Adds a job, takes one and finishes it, again and again. Yields each request, and receives its reply."""
    keys, token = [b"%d" % len(QUEUE_KEYS), *(prefix + name for name in QUEUE_KEYS)], uuid.uuid4().hex.encode()
    add = encode([b"EVALSHA", shas[0], *keys, prefix, b"x" * 100])
    take = encode([b"EVALSHA", shas[1], *keys, prefix, token])
    finish = encode([b"EVALSHA", shas[2], *keys, prefix, token, b"ID"]).removesuffix(b"$2\r\nID\r\n")
    while time.monotonic() < deadline:
        if not (reply := (yield add)).startswith(b":") or not (reply := (yield take)).startswith(b"*2"):
            raise SystemExit(f"a job is lost: {reply!r}")
        _, length, job, _ = reply.split(b"\r\n", 3)
        if (reply := (yield b"%b%b\r\n%b\r\n" % (finish, length, job))) != b":1\r\n":
            raise SystemExit(f"a lock is lost: {reply!r}")


def three_scripts(args: argparse.Namespace, server: Server) -> tuple[int, float]:
    """The jobs and the seconds. The workers share one loop over bare sockets, because a library could not keep Valkey busy."""
    prefix, clients = f"queue:{uuid.uuid4().hex[:8]}:".encode(), connect(server, len(server.addresses))
    [shas] = {tuple(str(client.script_load(script)).encode() for script in (ADD, TAKE, FINISH)) for client in clients}
    with contextlib.ExitStack() as stack:
        poll, workers, start = stack.enter_context(select.epoll()), {}, time.monotonic()
        for address in islice(cycle(server.addresses), WORKERS):
            host, port = address.split(":")
            connection = stack.enter_context(socket.create_connection((host, int(port))))
            steps = worker(list(shas), prefix, start + args.seconds)
            workers[connection.fileno()] = connection, steps
            poll.register(connection, select.EPOLLIN)
            connection.sendall(next(steps))
        replies = 0
        while workers:
            if not (ready := poll.poll(REPLY_WAIT_MAX_S)):
                raise SystemExit(f"{server.name} does not reply")
            for number, _ in ready:
                connection, steps = workers[number]
                replies += 1
                try:
                    # On loopback, so short a reply arrives in one piece.
                    connection.sendall(steps.send(connection.recv(4096)))
                except StopIteration:
                    del workers[number]
        seconds, count = time.monotonic() - start, replies // 3
    if clients[0].zcard(prefix + b"completed") != count:
        raise SystemExit(f"{server.name}: not all {count} jobs are recorded as finished")
    return count, seconds


def library(name: str, args: argparse.Namespace, server: Server) -> tuple[int, float]:
    command = ["node", str(HERE / "jobs.mjs"), name, str(args.jobs), *server.addresses]
    return args.jobs, float(subprocess.check_output(command, timeout=600)) / 1000


QUEUES: dict[str, Callable[[argparse.Namespace, Server], tuple[int, float]]] = {
    "three scripts": three_scripts,
    "Bull": partial(library, "Bull"),
    "BullMQ": partial(library, "BullMQ"),
}


@dataclass
class Side:
    """A server, and what each job has cost it in each turn."""

    server: Server
    ring: Cluster | None = None
    costs: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))

    def counts(self) -> dict[str, float]:
        counted = {name: float(sum(self.ring.metric(row))) for name, row in COUNTED.items()} if self.ring else {}
        return counted | {PROCESSOR: 1000 * self.server.processor_seconds()}

    def jobs_per_second(self, args: argparse.Namespace, queue: str) -> float:
        before = self.counts()
        jobs, seconds = QUEUES[queue](args, self.server)
        for name, count in self.counts().items():
            self.costs[name].append((count - before[name]) / jobs)
        return jobs / seconds


def measure(args: argparse.Namespace, proxies: int) -> None:
    with Systems(args) as systems:
        sides: list[Side] = []
        for name, program in {"new": args.program, "old": args.old}.items():
            if program:
                own = argparse.Namespace(program=program, port=args.port, cgroup=None)
                ring = systems.enter_context(cluster(own, MEMBERS, 1024, 20 * len(sides) + 100, (), args.set, proxies))
                sides.append(Side(Server(name, ring.addresses[-proxies:], [node["pid"] for node in ring.nodes]), ring))
        sides.append(Side(systems.valkey))
        for queue in args.queues:
            rates = in_turns(args, [partial(side.jobs_per_second, args, queue) for side in sides])
            for side, theirs in zip(sides[1:], rates[1:], strict=True):
                report(f"{queue}, {proxies} proxies, new : {side.server.name}", rates[0], theirs, "/s", "")
            for side, turns in zip(sides, rates, strict=True):
                processor_ms = side.costs[PROCESSOR]
                cores = median(rate * cost / 1000 for rate, cost in zip(turns, processor_ms, strict=True))
                figures = {"goodput": median(turns), "processor_ms": median(processor_ms), "cores": cores}
                record(queue=queue, proxies=proxies, server=side.server.name, **figures)
            for side in sides:
                costs = ", ".join(f"{median(turns):.1f} {name}" for name, turns in side.costs.items())
                print(f"  per job, {side.server.name}: {costs}", flush=True)
                side.costs.clear()


def main() -> None:
    valkey = shutil.which("valkey-server") or HERE.parent / "target/clients/valkey/bin/valkey-server"
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--queues", nargs="+", choices=QUEUES, default=list(QUEUES))
    parser.add_argument("--proxies", nargs="+", type=int, default=[1, 2, 6])
    parser.add_argument("--program", default="target/release/quorate")
    parser.add_argument("--old", help="another program to compare with")
    parser.add_argument("--valkey", default=valkey, help="a valkey-server")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting for all nodes")
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=500, help="of a turn of Bull or BullMQ")
    parser.add_argument("--seconds", type=float, default=2, help="of a turn of the three scripts")
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    for proxies in args.proxies:
        measure(args, proxies)


if __name__ == "__main__":
    main()
