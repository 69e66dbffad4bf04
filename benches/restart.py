"""Measures warm and cold restarts, beside Valkey's RDB with the same keys. Needs Linux and redis-py."""

import argparse
import contextlib
import os
import random
import re
import select
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import redis
from launcher import launched
from nodes import Cluster, cluster, resident_mib
from results import record

KEY_BYTES, VALUE_BYTES = 16, 100
STARTS = {"warm": "after a clean stop, with `persist`", "take-over": "by take-over", "cold": "after a crash, copying all keys"}


def fill(port: int, keys: int) -> None:
    """Writes values that cannot be compressed."""
    command = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$100\r\n%b\r\n"
    commands = b"".join(command % (key, random.randbytes(VALUE_BYTES)) for key in range(keys))
    subprocess.run(["redis-cli", "-p", str(port), "--pipe"], input=commands, check=True, stdout=subprocess.DEVNULL)


def seconds_until(works: Callable[[], object]) -> float:
    begun = time.monotonic()
    while time.monotonic() < begun + 300:
        with contextlib.suppress(OSError, redis.RedisError):
            works()
            return time.monotonic() - begun
        time.sleep(0.02)
    raise SystemExit("no reply within five minutes")


@contextlib.contextmanager
def running(command: list[str], log: Path) -> Iterator[int]:
    with log.open("a") as out, subprocess.Popen(command, stdout=out, stderr=out) as process:
        try:
            yield process.pid
        finally:
            process.kill()


def loopback_bytes() -> int:
    return int(Path("/sys/class/net/lo/statistics/rx_bytes").read_text())


def restart(ring: Cluster, how: str, payload: int, processes: contextlib.ExitStack) -> None:
    node = ring.nodes[0]
    log, command = Path(node["config"]).with_name("log"), [ring.program, "run", "--config", node["config"]]
    logged, old = len(log.read_text()), os.pidfd_open(node["pid"])
    if how != "take-over":
        os.kill(node["pid"], signal.SIGTERM if how == "warm" else signal.SIGKILL)
        select.select([old], [], [], 60)
        time.sleep(10)
    traffic, begun = loopback_bytes(), time.monotonic()
    node["pid"] = processes.enter_context(running([*command, "--take-over"], log))
    select.select([old], [], [], 60)
    os.close(old)
    seconds_until(lambda: urllib.request.urlopen(f"http://{node['http']}/readyz").close())
    ready, traffic = time.monotonic() - begun, loopback_bytes() - traffic
    steps = re.findall(r"(saved|restored) this node's records.* ms=(\d+)", log.read_text()[logged:])
    record(how=STARTS[how], seconds=ready)
    print(
        f"{how}: ready in {ready:.1f} s with {ring.metric('store_keys')[0]} keys; of the payload,",
        f"{ring.metric('transfer_bytes_total')[0] / payload:.3f} from peers and {traffic / payload:.3f} on the network;",
        f"at most {resident_mib(node['pid'], 'VmHWM'):.0f} MiB;",
        ", ".join(f"{step} in {ms} ms" for step, ms in steps),
    )


def valkey(args: argparse.Namespace) -> None:
    port = args.port - 1
    with tempfile.TemporaryDirectory() as directory:
        log, client = Path(directory, "log"), redis.Redis(port=port)
        with launched(args.valkey, port, directory=log.parent):
            fill(port, args.keys)
            saved = seconds_until(client.save)
        with launched(args.valkey, port, directory=log.parent):
            seconds_until(client.dbsize)
        loaded = re.findall(r"DB loaded from disk: ([\d.]+)", log.read_text())[-1]
        print(f"Valkey: saved in {saved * 1000:.0f} ms, loaded in {float(loaded) * 1000:.0f} ms")
        record(how="Valkey, from an RDB file", seconds=float(loaded))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default="target/release/quorate")
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--keys", type=int, default=2_000_000)
    parser.add_argument("--mib", type=int, default=448, help="max_memory")
    parser.add_argument("--port", type=int, default=9400)
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    with cluster(args, 3, args.mib, settings=["persist=shutdown"]) as ring, contextlib.ExitStack() as processes:
        fill(args.port, args.keys)
        for how in STARTS:
            restart(ring, how, args.keys * (KEY_BYTES + VALUE_BYTES), processes)
    valkey(args)


if __name__ == "__main__":
    main()
