"""Measures what happens at the limits: refused pushes, scripts over large values, and a long queue whose homes fail.

Needs Linux and redis-py. Each section has three members, and sends its commands through a proxy.
"""

import argparse
import itertools
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from statistics import median

import redis
from nodes import MIB, Cluster, cluster
from paired import in_turns, report

PROXY = 3
JOB_BYTES = 2_000
SUM = "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call('hget', key, 'tries') end return sum"


@contextmanager
def ring_of(args: argparse.Namespace, mib: int, *settings: str) -> Iterator[Cluster]:
    with cluster(args, 3, mib, settings=settings, proxies=1) as ring:
        yield ring


def push(client: redis.Redis, key: str, total: int) -> None:
    for _ in range(total // (50 * JOB_BYTES)):
        client.rpush(key, *["j" * JOB_BYTES] * 50)


def is_refused(command: Callable[[], object]) -> bool:
    try:
        command()
    except redis.OutOfMemoryError:
        return True
    return False


def refusals(args: argparse.Namespace) -> None:
    with ring_of(args, 256, "eviction=none") as ring:
        client = ring.clients[PROXY]
        push(client, "queue", 8_000_000)
        for number in itertools.count():
            if is_refused(partial(client.set, f"page:{number}", "x" * 20_000)):
                break
        one_push = partial(client.lpush, "queue", "j" * JOB_BYTES)
        while not is_refused(one_push):
            pass
        before = sum(ring.metric("peer_sent_bytes_total"))
        refused = sum(is_refused(one_push) for _ in range(2_000))
        sent = sum(ring.metric("peer_sent_bytes_total")) - before
        print(f"{refused} of 2,000 pushes refused; all nodes have sent {sent / refused / JOB_BYTES:.2f} x their bytes")
        print(f"peak resident memory of the members: {ring.resident('VmHWM')[:PROXY]} of 256 MiB")


def scripts(args: argparse.Namespace) -> None:
    with ring_of(args, 1024) as ring:
        client = ring.clients[PROXY]

        def time_ms(keys: list[str]) -> float:
            start = time.perf_counter()
            if client.eval(SUM, len(keys), *keys) != len(keys):
                raise SystemExit("the sum is wrong")
            return 1000 * (time.perf_counter() - start)

        measures: list[Callable[[], float]] = []
        for size in (12_000, 200):
            keys = [f"job:{size}:{number}" for number in range(400)]
            for key in keys:
                client.hset(key, mapping={"tries": 1, "data": "x" * size})
            measures.append(partial(time_ms, keys))
        large, small = in_turns(args, measures)
        report("a sum over 400 hashes, 12 kB : 200 bytes", large, small, "ms", "")


class Stopwatch(threading.Thread):
    """Repeats a request, and keeps its waits."""

    def __init__(self, request: Callable[[], object]) -> None:
        super().__init__(daemon=True)
        self.request = request
        self.waits: list[float] = []
        self.errors: list[str] = []
        self.is_stopped = False
        self.start()

    def run(self) -> None:
        while not self.is_stopped:
            start = time.perf_counter()
            try:
                self.request()
            except redis.RedisError as error:
                self.errors.append(str(error))
            self.waits.append(1000 * (time.perf_counter() - start))
            time.sleep(0.002)

    def take(self) -> str:
        waits, self.waits = self.waits, []
        errors, self.errors = self.errors, []
        return f"median {median(waits):4.1f}, longest {max(waits):4.0f} ms, {len(errors)} errors {set(errors) or ''}"


def await_ready(args: argparse.Namespace, ring: Cluster) -> None:
    time.sleep(3)
    for node in ring.nodes[:PROXY]:
        health = [args.program, "health", "--config", node["config"]]
        deadline = time.monotonic() + 120
        while subprocess.run(health, capture_output=True, check=False).returncode:
            if time.monotonic() > deadline:
                raise SystemExit(f"{node['id']} is not ready")
            time.sleep(0.5)
    time.sleep(3)


def long_queue(args: argparse.Namespace) -> None:
    with ring_of(args, 1024) as ring, ExitStack() as restarted:
        client = ring.clients[PROXY]
        push(client, "queue", 100 * MIB)
        length = client.llen("queue")
        steps = itertools.cycle([("RPUSH", "queue", "j" * JOB_BYTES), ("LPOP", "queue")])
        keys = itertools.cycle(range(1_000))
        worker = Stopwatch(lambda: client.execute_command(*next(steps)))
        bystander = Stopwatch(lambda: client.incr(f"count:{next(keys)}"))

        def show(event: str) -> None:
            print(f"{event:18} queue: {worker.take()}; other keys: {bystander.take()}", flush=True)

        for node in ring.nodes[:PROXY]:
            os.kill(node["pid"], signal.SIGKILL)
            time.sleep(3)
            show(f"{node['id']} killed")
            process = subprocess.Popen([args.program, "run", "--config", node["config"]], stderr=subprocess.DEVNULL)
            restarted.callback(process.wait)
            restarted.callback(process.kill)
            await_ready(args, ring)
            show(f"{node['id']} restarted")
            process.send_signal(signal.SIGSTOP)
            time.sleep(3)
            show(f"{node['id']} paused")
            process.send_signal(signal.SIGCONT)
            await_ready(args, ring)
            show(f"{node['id']} resumed")
        for stopwatch in (worker, bystander):
            stopwatch.is_stopped = True
            stopwatch.join()
        if client.llen("queue") not in (length, length + 1):
            raise SystemExit("jobs are lost or doubled")


def main() -> None:
    sections = {run.__name__.replace("_", "-"): run for run in (refusals, scripts, long_queue)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sections", nargs="+", choices=sections)
    parser.add_argument("--program", default="target/release/quorate")
    parser.add_argument("--turns", type=int, default=9)
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    for name in args.sections:
        sections[name](args)


if __name__ == "__main__":
    main()
