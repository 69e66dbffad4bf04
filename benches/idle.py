"""Measures what an idle node costs beside an idle Valkey, and how long a large ring takes to form.

Needs Linux and redis-py. Valkey is measured during the same seconds as each ring, because the cost of a wake-up
depends on what else the machine does.
"""

import argparse
import contextlib
import json
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from launcher import launched
from nodes import Cluster, cluster

MEMORY_MIB = 128


@dataclass(frozen=True)
class Usage:
    """Per process: totals, or rates per second."""

    cpu_ms: float
    wakeups: float

    @staticmethod
    def of(pids: list[int]) -> "Usage":
        # The clock ID of another process, as clock_getcpuclockid(3) computes it.
        cpu_s = sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
        return Usage(1000 * cpu_s / len(pids), sum(map(wakeups, pids)) / len(pids))

    def rate(self, before: "Usage", seconds: float) -> "Usage":
        return Usage((self.cpu_ms - before.cpu_ms) / seconds, (self.wakeups - before.wakeups) / seconds)


def wakeups(pid: int) -> int:
    """The voluntary context switches of the threads that a process has now."""
    count = 0
    for status in Path(f"/proc/{pid}/task").glob("*/status"):
        with contextlib.suppress(OSError):
            count += int(status.read_text().split("\nvoluntary_ctxt_switches:")[1].split()[0])
    return count


def has_formed(ring: Cluster) -> bool:
    """Whether each node is ready, and sees all as reachable members that are up."""
    for node in ring.nodes:
        command = [ring.program, "ring", "status", "--json", "--socket", node["socket"]]
        status = json.loads(subprocess.run(command, capture_output=True, check=False).stdout or "{}")
        up = [row for row in status.get("nodes", []) if row["reachable"] and row["state"] == "up"]
        if len(up) != len(ring.nodes) or not status["ready"] or status["change"]:
            return False
    return True


@contextlib.contextmanager
def formed(args: argparse.Namespace, program: str, count: int) -> Iterator[tuple[Cluster, float]]:
    """A new ring, and the seconds that it took to form."""
    begun = time.monotonic()
    with cluster(argparse.Namespace(program=program, port=args.port, cgroup=None), count, MEMORY_MIB) as ring:
        while not has_formed(ring):
            if time.monotonic() > begun + args.patience:
                raise SystemExit(f"no ring after {args.patience} s")
            time.sleep(1)
        yield ring, time.monotonic() - begun


def measure(args: argparse.Namespace, ring: Cluster, valkey_pid: int) -> tuple[Usage, Usage, float]:
    """The rates of a node and of Valkey, and the packets that a node sends per second on its first connections."""
    for key in range(args.keys):
        ring.clients[0].set(f"key:{key}", "x" * 100)
    time.sleep(args.settle)
    groups = [node["pid"] for node in ring.nodes], [valkey_pid]
    packets = sum(ring.metric("peer_packets_sent_total"))
    before = [Usage.of(pids) for pids in groups]
    time.sleep(args.seconds)
    own, theirs = (Usage.of(pids).rate(at, args.seconds) for pids, at in zip(groups, before, strict=True))
    packets = sum(ring.metric("peer_packets_sent_total")) - packets
    return own, theirs, packets / len(ring.nodes) / args.seconds


def report(args: argparse.Namespace, program: str, valkey_pid: int) -> None:
    print(f"{program}\nnodes  forms in  millicores  Valkey  x Valkey  x first row  wake-ups/s  packets/s", flush=True)
    first = None
    for count in args.nodes:
        with formed(args, program, count) as (ring, took):
            own, theirs, packets = measure(args, ring, valkey_pid)
        first = first or own.cpu_ms
        print(
            f"{count:5}  {took:6.0f} s  {own.cpu_ms:10.2f}  {theirs.cpu_ms:6.2f}  {own.cpu_ms / theirs.cpu_ms:8.2f}"
            f"  {own.cpu_ms / first:11.2f}  {own.wakeups:10.0f}  {packets:9.1f}",
            flush=True,
        )
    if args.large:
        try:
            with formed(args, program, args.large) as (_, took):
                print(f"{args.large:5}  {took:6.0f} s", flush=True)
        except SystemExit as failure:
            print(f"{args.large:5}  {failure}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("programs", nargs="+", help="builds of quorate")
    parser.add_argument("--valkey", default="valkey-server", help="the server to compare with")
    parser.add_argument("--nodes", type=int, nargs="*", default=[3, 30], help="the sizes of the idle rings")
    parser.add_argument("--large", type=int, default=100, help="the size of a ring that only has to form; 0: none")
    parser.add_argument("--keys", type=int, default=1000, help="keys in each idle ring")
    parser.add_argument("--settle", type=float, default=66, help="seconds between the last write and the measurement")
    parser.add_argument("--seconds", type=float, default=60, help="the length of each measurement")
    parser.add_argument("--patience", type=float, default=240, help="seconds that a ring may take to form")
    parser.add_argument("--port", type=int, default=23400, help="the first of 300 ports; Valkey takes the one before")
    args = parser.parse_args()
    with launched(args.valkey, args.port - 1) as valkey_pid:
        for program in args.programs:
            report(args, program, valkey_pid)


if __name__ == "__main__":
    main()
