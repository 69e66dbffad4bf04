"""Kills, pauses, throttles or cuts off one node of Quorate, and one primary of Valkey Cluster, while clients write.

Needs Linux, root, `ip`, valkey-server and redis-py. Quorate has three members. Valkey has three primaries and three
replicas, each on its own host. On the host of each member or primary, redis-py clients with default retries and a timeout
of 2 s each write one new key after the other. In between, they raise and read counters that all hosts share, so that
Quorate's nodes hold leases. The systems mostly run at the same time, each on a network of its own, and a fault lasts equally
long for all. Stalls and errors are counted for the two healthy hosts, and apart from those for the host of the fault.
"""

import argparse
import contextlib
import itertools
import multiprocessing
import os
import signal
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import redis
from caches import RESP_PORT, Machine, expect, program, sidecars, valkey_server
from network import Host, network
from results import Result, record
from tables import failover

# With their durations in seconds, which are long enough for Valkey's failover.
FAULTS = {"killed": 30, "paused": 30, "cut off": 30, "throttled": 8}
# With Valkey's node timeout in seconds.
SYSTEMS = {"Quorate": 0, "Valkey, tuned": 2, "Valkey, default": 15}
CLIENTS_PER_HOST, SLOTS = 3, 16_384
# Between the turns of a client. It keeps two cores less than half busy.
PAUSE_S = 0.05
ERRORS = (redis.RedisError, redis.exceptions.RedisClusterException)
Connect = Callable[[], redis.Redis | redis.RedisCluster]


@dataclass
class History:
    """Of one client."""

    # Keys, and when their writes were acknowledged.
    written: dict[str, float] = field(default_factory=dict)
    # The last acknowledged value of its counter.
    counter: int = 0
    failed: int = 0
    stale: int = 0


@contextlib.contextmanager
def valkey_cluster(args: argparse.Namespace, hosts: list[Host], directory: Path, timeout_s: int) -> Iterator[int]:
    """Yields the process ID of the first primary."""
    options = ["--cluster-enabled", "yes", "--cluster-node-timeout", str(1000 * timeout_s)]
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(valkey_server(args, host, directory, *options)) for host in hosts]
        for number, host in enumerate(hosts):
            expect(host, f"CLUSTER SET-CONFIG-EPOCH {number + 1}", "+OK\n+OK")
        for one, other in itertools.combinations(hosts, 2):
            expect(one, f"CLUSTER MEET {other.address} {RESP_PORT}", "+OK\n+OK")
        for number, (primary, replica) in enumerate(zip(servers[:3], servers[3:], strict=True)):
            primary.until(f"CLUSTER ADDSLOTSRANGE {number * SLOTS // 3} {(number + 1) * SLOTS // 3 - 1}", "+OK\n+OK")
            with primary.host.entered(), redis.Redis(primary.host.address, RESP_PORT, decode_responses=True) as client:
                replica.until(f"CLUSTER REPLICATE {client.execute_command('CLUSTER', 'MYID')}", "+OK\n+OK")
            replica.until("INFO replication", "master_link_status:up")
        for server in servers:
            server.until("CLUSTER INFO", "cluster_state:ok")
        yield servers[0].process.pid


def work(host: Host, connect: Connect, number: int, histories: list[History], stop: threading.Event) -> None:
    own = histories[number]
    # With one hash tag, a client stays with one primary of Valkey: the first, second or third.
    tags = "bca"
    tag = tags[number % len(tags)]
    with host.entered(), contextlib.closing(connect()) as client:
        for turn in itertools.takewhile(lambda _: not stop.wait(PAUSE_S), itertools.count(1)):
            key, other = f"{{{tag}}}:{number}:{turn}", (number + turn * len(tags)) % len(histories)
            try:
                known = histories[other].counter
                own.stale += int(str(client.get(f"{{{tag}}}:{other}") or 0)) < known
                client.set(key, "x")
                own.written[key] = time.monotonic()
                client.set(f"{{{tag}}}:{number}", turn)
                own.counter = turn
            except ERRORS:
                own.failed += 1


def inflict(fault: str, host: Host, pid: int, duration_s: int) -> None:
    if fault == "killed":
        os.kill(pid, signal.SIGKILL)
        time.sleep(duration_s)
    elif fault == "cut off":
        with host.cut_off():
            time.sleep(duration_s)
    else:
        for stopped_s, running_s in [(0.04, 0.06)] * 10 * duration_s if fault == "throttled" else [(duration_s, 0)]:
            os.kill(pid, signal.SIGSTOP)
            time.sleep(stopped_s)
            os.kill(pid, signal.SIGCONT)
            time.sleep(running_s)


def longest_stall_ms(histories: list[History], start: float, end: float) -> float:
    times = ([start, *(at for at in own.written.values() if at > start), end] for own in histories)
    return 1000 * max(later - earlier for own in times for earlier, later in itertools.pairwise(own))


def run(args: argparse.Namespace, fault: str, timeout_s: int) -> Result:
    histories, stop = [History() for _ in range(3 * CLIENTS_PER_HOST)], threading.Event()
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        hosts = stack.enter_context(network(6, 0.001))
        if timeout_s:
            pid = stack.enter_context(valkey_cluster(args, hosts, directory, timeout_s))
            client_of: Callable[..., redis.Redis | redis.RedisCluster] = partial(redis.RedisCluster, hosts[1].address)
        else:
            pid = stack.enter_context(sidecars(args, hosts[:3], 3, directory)).pids[0]
            client_of = partial(redis.Redis, "127.0.0.1")
        connect = partial(client_of, RESP_PORT, socket_timeout=2, socket_connect_timeout=2, decode_responses=True)
        with ThreadPoolExecutor(len(histories)) as pool:
            homes = enumerate(host for host in hosts[:3] for _ in range(CLIENTS_PER_HOST))
            clients = [pool.submit(work, host, connect, number, histories, stop) for number, host in homes]
            try:
                time.sleep(3)
                start, machine = time.monotonic(), Machine()
                inflict(fault, hosts[0], pid, FAULTS[fault])
                time.sleep(3)
                end, busy_percent = time.monotonic(), machine.busy_percent()
            finally:
                stop.set()
        for client in clients:
            client.result()
        with hosts[1].entered(), contextlib.closing(connect()) as reader:
            lost = sum(len(own.written) - int(str(reader.exists(*own.written))) for own in histories)
    faulty, healthy = histories[:CLIENTS_PER_HOST], histories[CLIENTS_PER_HOST:]
    return {
        "stall_ms": longest_stall_ms(healthy, start, end),
        "failed": sum(own.failed for own in healthy),
        "own_stall_ms": longest_stall_ms(faulty, start, end),
        "own_failed": sum(own.failed for own in faulty),
        "lost": lost,
        "stale": sum(own.stale for own in histories),
        "machine_busy_percent": busy_percent,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", type=program, default="target/release/quorate")
    parser.add_argument("--valkey", type=program, default="valkey-server")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    parser.add_argument("--runs", type=int, default=5, help="of each fault")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a line of TOML for all nodes")
    args = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("only root can create network namespaces")
    results = []
    for fault, number in itertools.product(args.faults, range(args.runs)):
        # The clients of a killed primary take a core for their retries, until its replica is promoted.
        at_once = len(SYSTEMS) - (fault == "killed")
        with ProcessPoolExecutor(at_once, multiprocessing.get_context("spawn")) as pool:
            for system, figures in zip(SYSTEMS, pool.map(partial(run, args, fault), SYSTEMS.values()), strict=True):
                results.append({"fault": fault, "seconds": FAULTS[fault], "run": number, "system": system, **figures})
                record(**results[-1])
    print(failover(results))


if __name__ == "__main__":
    main()
