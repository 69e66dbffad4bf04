"""Measures how fast a proxy starts, and what an idle one costs among few and among many.

Needs Linux and redis-py. Both fleets have three members and run during the same seconds.
"""

import argparse
import contextlib
import json
import os
import signal
import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import redis
from idle import MEMORY_MIB, Usage
from nodes import Cluster, cluster, resident_mib


@contextlib.contextmanager
def proxy(ring: Cluster, port: int) -> Iterator[dict[str, Any]]:
    """A proxy that has served an update, and the seconds from its start until then. It takes three ports."""
    root = Path(ring.nodes[0]["socket"]).parents[1]
    node: dict[str, Any] = {name: f"127.0.0.1:{port + n}" for n, name in enumerate(("resp", "quic", "http"))}
    settings = [f"{name}_listen={address}" for name, address in node.items()]
    settings += [f"node=app-{port}", "role=proxy", f"data_dir={root}/{port}", f"admin_socket={root}/{port}.sock"]
    settings += [f"cert_file={root}/certs/app-.pem", f"key_file={root}/certs/app-.key"]
    command = [ring.program, "run", "--config", root / "node-0/quorate.toml", *(f"--set={one}" for one in settings)]
    begun = time.monotonic()
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            while not serves(node["resp"]):
                if time.monotonic() > begun + 30:
                    raise SystemExit("a proxy does not serve")
                time.sleep(0.005)
            yield node | {"pid": process.pid, "took": time.monotonic() - begun}
        finally:
            process.kill()


def serves(address: str) -> bool:
    with contextlib.suppress(redis.RedisError), redis.Redis.from_url(f"redis://{address}") as client:
        return bool(client.incr("starts"))
    return False


def fleet(args: argparse.Namespace, count: int, port: int, cleanup: contextlib.ExitStack) -> list[Cluster]:
    """The proxies and their members."""
    ring = cleanup.enter_context(cluster(args, 3, 4 * MEMORY_MIB, port))
    socket = Path(ring.nodes[0]["socket"])
    subprocess.check_output([args.program, "certs", "issue", "--dir", socket.parents[1] / "certs", "--node-prefix=app-"])
    nodes = [cleanup.enter_context(proxy(ring, args.port + port + 300 + 3 * number)) for number in range(count)]
    status = json.loads(subprocess.check_output([args.program, "ring", "status", "--json", "--socket", socket]))
    took = [node["took"] for node in nodes]
    print(f"{len(status['nodes']) - 3} attached; serving after {statistics.median(took):.2f} s, at most {max(took):.2f}")
    return [Cluster(args.program, nodes), ring]


def recovery(proxies: Cluster, members: Cluster) -> float:
    """Pauses the members until all connections have ended. Returns the seconds until all proxies are attached again."""
    for sent, seconds in (signal.SIGSTOP, 8), (signal.SIGCONT, 0):
        for node in members.nodes:
            os.kill(node["pid"], sent)
        time.sleep(seconds)
    begun = time.monotonic()
    for node in proxies.nodes:
        while Cluster(proxies.program, [node]).metric("peer_reachable") != [3]:
            if time.monotonic() > begun + 120:
                raise SystemExit("the proxies do not come back")
            time.sleep(0.1)
    return time.monotonic() - begun


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("program", help="a build of quorate")
    parser.add_argument("--many", type=int, default=200, help="the proxies of the large fleet; the small one has 10")
    parser.add_argument("--seconds", type=float, default=60, help="the length of the measurement")
    parser.add_argument("--port", type=int, default=23400, help="the first port")
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    with contextlib.ExitStack() as cleanup:
        groups = fleet(args, 10, 0, cleanup) + fleet(args, args.many, 400, cleanup)
        pids = [[node["pid"] for node in group.nodes] for group in groups]
        time.sleep(15)
        sent = [(sum(group.metric("peer_packets_sent_total")), time.monotonic()) for group in groups]
        before = [Usage.of(some) for some in pids]
        time.sleep(args.seconds)
        rates = [Usage.of(some).rate(at, args.seconds) for some, at in zip(pids, before, strict=True)]
        print("each of      millicores  packets/s   MiB")
        for kind, group, some, rate, (packets, at) in zip(["proxies", "members"] * 2, groups, pids, rates, sent, strict=True):
            packets = (sum(group.metric("peer_packets_sent_total")) - packets) / len(some) / (time.monotonic() - at)
            print(f"{len(some):3} {kind}  {rate.cpu_ms:10.2f}  {packets:9.1f}  {statistics.mean(map(resident_mib, some)):4.1f}")
        print(f"after a pause of all members, all proxies are back within {recovery(*groups[2:]):.1f} s")


if __name__ == "__main__":
    main()
