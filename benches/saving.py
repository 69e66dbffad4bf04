"""Measures what the write log costs: against `persist = "off"`, and beside Valkey with `appendfsync everysec`.

Needs Linux, and what `tests/clients/install` installs. The sides take turns, and each ratio is the median of the ratios of the turns.
"""

import argparse
import contextlib
import os
import random
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import redis
from job_loads import QUEUES
from launcher import launched, server_command
from nodes import MIB, Load, cluster, resident_mib
from paired import in_turns, report
from restart import running, seconds_until
from scripts import HERE
from speed import Server

EVERY_SECOND = ("--appendonly", "yes", "--appendfsync", "everysec")
LOADS = {
    "SET": "--ratio 0:1",
    "INCR": "--ratio 0:1 --write incr --key-size 17",
    "SET of 16 kB": "--ratio 0:1 --value-size 16000 --keys 10000 --key-size 18",
}


@contextlib.contextmanager
def sides(args: argparse.Namespace, members: int, *settings: str) -> Iterator[list[Server]]:
    """A ring with the log and one without. Beside a single node that keeps its keys there is a Valkey."""
    with contextlib.ExitStack() as stack:
        servers = []
        for place, persist in enumerate(("log", "off")):
            ring = stack.enter_context(cluster(args, members, 2048, 10 * place, settings=[f"persist={persist}", *settings]))
            servers.append(Server(persist, ring.addresses, [node["pid"] for node in ring.nodes]))
        if members == 1 and not settings:
            pid = stack.enter_context(launched(args.valkey, args.port - 1, *EVERY_SECOND))
            servers.append(Server("Valkey", [f"127.0.0.1:{args.port - 1}"], [pid]))
        yield servers


def compare(title: str, servers: list[Server], rates: list[list[float]]) -> None:
    for server, theirs in zip(servers[1:], rates[1:], strict=True):
        report(f"{title}, log : {server.name}", rates[0], theirs, "/s", "")


def goodput(args: argparse.Namespace, server: Server, options: str) -> float:
    load = Load(args.program, server.addresses, f"{options} --no-populate --warmup 0s --duration {args.seconds}s")
    result = load.result()
    if result["failed"]:
        raise SystemExit(f"{server.name}: {result['errors']}")
    # The next side does not pay for the last frame.
    time.sleep(0.2)
    return float(result["goodput"])


def pushes_and_pops(args: argparse.Namespace, server: Server, depth: int) -> float:
    """Requests per second that fill one list, and empty it again."""
    host, port = server.addresses[0].split(":")
    count = int(args.seconds * 50_000 * depth**0.5)
    options = ["-h", host, "-p", port, "-q", "-t", "lpush,rpop", "-d", "100", "-P", str(depth), "-n", str(count)]
    begun = time.monotonic()
    subprocess.run([Path(args.valkey).with_name("valkey-benchmark"), *options], check=True, capture_output=True)
    return 2 * count / (time.monotonic() - begun)


def writes(args: argparse.Namespace) -> None:
    for members in args.members:
        with sides(args, members) as servers:
            for depth in (1, 16):
                measures = {name: partial(goodput, args, options=f"{load} --pipeline {depth}") for name, load in LOADS.items()}
                if members == 1:
                    measures["LPUSH, RPOP"] = partial(pushes_and_pops, args, depth=depth)
                for name, measure in measures.items():
                    rates = in_turns(args, [partial(measure, server) for server in servers])
                    compare(f"{name} x {depth}, ring of {members}", servers, rates)


def caches(args: argparse.Namespace) -> None:
    for members in args.members:
        with sides(args, members, "cache=0") as servers:
            for depth in (1, 16):
                options = f"{LOADS['SET']} --pipeline {depth}"
                rates = in_turns(args, [partial(goodput, args, server, options) for server in servers])
                compare(f"SET of a cache x {depth}, ring of {members}", servers, rates)


def queues(args: argparse.Namespace) -> None:
    def jobs_per_second(queue: str, server: Server) -> float:
        jobs, seconds = QUEUES[queue](args, server)
        return jobs / seconds

    for members in args.members:
        with sides(args, members) as servers:
            for queue in QUEUES:
                rates = in_turns(args, [partial(jobs_per_second, queue, server) for server in servers])
                compare(f"{queue}, ring of {members}", servers, rates)


def fill(args: argparse.Namespace, port: int, value_bytes: int) -> int:
    """Writes so many bytes of keys and of values that cannot be compressed. Returns the number of keys."""
    keys = int(args.mib * MIB // (16 + value_bytes))
    command = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$%d\r\n%b\r\n"
    loader = [str(Path(args.valkey).with_name("valkey-cli")), "-p", str(port), "--pipe"]
    with subprocess.Popen(loader, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as pipe:
        assert pipe.stdin
        pipe.stdin.writelines(command % (key, value_bytes, random.randbytes(value_bytes)) for key in range(keys))
    return keys


def single_node(args: argparse.Namespace, directory: Path, mib: int) -> list[str]:
    settings = [f"data_dir={directory}/data", f"max_memory={mib}MiB"]
    return [args.program, "run", "--port", str(args.port), *(f"--set={setting}" for setting in settings)]


def until_compacted(client: redis.Redis) -> None:
    while (info := client.info("persistence"))["aof_rewrite_in_progress"] or info["rdb_bgsave_in_progress"]:
        time.sleep(0.02)


def starts(args: argparse.Namespace) -> None:
    """After `kill -9`, until all keys are there."""

    def start(command: list[str], directory: Path, keys: int) -> float:
        def has_all() -> None:
            with redis.Redis(port=args.port) as client:
                if client.dbsize() != keys:
                    raise redis.RedisError

        with running(command, directory / "log") as pid:
            seconds = seconds_until(has_all)
            time.sleep(2)
            until_compacted(redis.Redis(port=args.port))
            os.kill(pid, signal.SIGKILL)
        return 1000 * seconds

    for value_bytes in (100, 2000):
        with tempfile.TemporaryDirectory() as ours, tempfile.TemporaryDirectory() as theirs:
            valkey = server_command(args.valkey, args.port, "--dir", theirs, *EVERY_SECOND)
            commands = {Path(ours): single_node(args, Path(ours), 4 * args.mib), Path(theirs): valkey}
            for directory, command in commands.items():
                with running(command, directory / "log"), redis.Redis(port=args.port) as client:
                    seconds_until(partial(client.get, "k"))
                    keys = fill(args, args.port, value_bytes)
                    until_compacted(client)
                    time.sleep(2)
            times = in_turns(args, [partial(start, command, directory, keys) for directory, command in commands.items()])
            report(f"start with {keys:,} keys, log : Valkey", times[0], times[1], "ms", "")


def compaction(args: argparse.Namespace) -> None:
    """The 99.9th percentile of 20,000 requests a second on a node that is nearly full, with and without constant compactions."""
    mib = args.mib * 3 // 2
    with tempfile.TemporaryDirectory() as name, running(single_node(args, Path(name), mib), Path(name, "log")) as pid:
        client = redis.Redis(port=args.port)
        seconds_until(partial(client.get, "k"))
        fill(args, args.port, 500)

        def tail_ms(compacts: bool) -> float:
            until_compacted(client)
            load = Load(args.program, [f"127.0.0.1:{args.port}"], "--rate 20000 --keys 10000 --duration 5s --warmup 0s")
            while compacts and load.is_running():
                client.bgrewriteaof()
                until_compacted(client)
            result = load.result()
            return float(max(result[kind]["p999_us"] for kind in ("get", "set")) / 1000)

        during, without = in_turns(args, [partial(tail_ms, True), partial(tail_ms, False)])
        report("p99.9, compacting : not", during, without, "ms", f"at most {resident_mib(pid, 'VmHWM'):.0f} of {mib} MiB")
        until_compacted(client)
        time.sleep(2)

        def written() -> str:
            return next(line for line in Path(f"/proc/{pid}/io").read_text().splitlines() if line.startswith("write_bytes"))

        before = written()
        time.sleep(30)
        print(f"idle for 30 s: {int(written().split()[1]) - int(before.split()[1])} bytes written")


def main() -> None:
    sections = {run.__name__: run for run in (writes, caches, queues, starts, compaction)}
    valkey = shutil.which("valkey-server") or HERE.parent / "target/clients/valkey/bin/valkey-server"
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=sections, default=list(sections), help="these sections")
    parser.add_argument("--members", nargs="+", type=int, default=[1, 3])
    parser.add_argument("--program", default="target/release/quorate")
    parser.add_argument("--valkey", default=valkey, help="a valkey-server, with its tools beside it")
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="of a turn")
    parser.add_argument("--jobs", type=int, default=1000, help="of a turn of Bull or BullMQ")
    parser.add_argument("--mib", type=int, default=1024, help="of keys and values, for starts and compactions")
    parser.add_argument("--port", type=int, default=18379, help="the first RESP port")
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    for name in args.only:
        sections[name](args)


if __name__ == "__main__":
    main()
