"""The processor time that one command with many entries costs each home, beside Valkey.

Needs Linux, and no library. The command goes to a member of a ring of three, which are all its homes. The two
servers take turns, and each ratio is the median of the ratios of the turns.
"""

import argparse
import json
import os
import socket
import subprocess
import tempfile
import time
from pathlib import Path
from statistics import median

from launcher import launched
from resp import encode

# The words of each entry.
ENTRIES = {"ZADD": (b"%d", b"m%d"), "SADD": (b"m%d",), "HSET": (b"f%d", b"%d"), "RPUSH": (b"e%d",)}


def seconds_of(pid: int) -> float:
    """The processor time of a process, with that of its threads that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(port: int, pids: list[int], request: bytes, count: int) -> list[float]:
    """The processor time of each process, from the request until all are at rest. The highest comes first."""
    with socket.create_connection(("127.0.0.1", port)) as client, client.makefile("rb") as replies:
        before = [seconds_of(pid) for pid in pids]
        client.sendall(request)
        if (reply := replies.readline()) != b":%d\r\n" % count:
            raise SystemExit(f"port {port} replied {reply!r}")
        # One home may still be storing the value.
        after = before
        while sum(now := [seconds_of(pid) for pid in pids]) > sum(after) + 0.025:
            after = now
            time.sleep(0.5)
        client.sendall(encode([b"DEL", b"key"]))
        replies.readline()
    time.sleep(1)
    return sorted((end - begin for begin, end in zip(before, now, strict=True)), reverse=True)


def compare(args: argparse.Namespace, homes: list[int], valkey: int) -> None:
    for name in args.commands:
        words = [word % number for number in range(args.count) for word in ENTRIES[name]]
        request = encode([name.encode(), b"key", *words])
        ours, theirs = [], []
        for _ in range(args.turns):
            ours.append(measure(args.port, homes, request, args.count))
            theirs.append(measure(args.port + 9, [valkey], request, args.count)[0])
        ratios = [own[0] / max(other, 0.01) for own, other in zip(ours, theirs, strict=True)]
        each = ", ".join(f"{median(times):.2f}" for times in zip(*ours, strict=True))
        print(
            f"{name} of {args.count:,}: homes {each} s, Valkey {median(theirs):.2f} s; "
            f"the busiest home {median(ratios):.2f} x ({min(ratios):.2f} to {max(ratios):.2f})",
            flush=True,
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the path of quorate")
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--commands", nargs="+", choices=ENTRIES, default=["ZADD"])
    parser.add_argument("--count", type=int, default=1_000_000)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--port", type=int, default=7460)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, launched(args.valkey, args.port + 9) as valkey:
        options = f"dev --nodes 3 --dir {directory}/c --resp-port {args.port} --set max_memory=819MiB"
        with subprocess.Popen([args.program, *options.split()], stdout=subprocess.PIPE, text=True) as dev:
            try:
                if dev.stdout is None or "ready\n" not in dev.stdout:
                    raise SystemExit("the cluster did not start")
                nodes = json.loads(Path(directory, "c", "cluster.json").read_text())["nodes"]
                compare(args, [node["pid"] for node in nodes], valkey)
            finally:
                dev.terminate()


if __name__ == "__main__":
    main()
