"""Time and peak memory of `quorate import`, `verify` and `export`: for some keys, ten times as many, and long values.

Needs redis-py and redis-server. Usage: transfer.py target/release/quorate
"""

import argparse
import contextlib
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import redis
from launcher import launched
from nodes import cluster, resident_mib

MIXED_KEYS = """
for i = 1, ARGV[1] do
  if i % 10 == 0 then redis.call('HSET', 'key:' .. i, 'a', i, 'b', i)
  else redis.call('SET', 'key:' .. i, string.rep('x', 100), 'EX', 3600) end
end"""
ONE_LIST = "for i = 1, ARGV[1] do redis.call('RPUSH', 'list', string.rep('x', 100)) end"
# A group has read all entries, and acknowledged two thirds.
ONE_STREAM = """
for i = 1, ARGV[1] do redis.call('XADD', 'stream', i, 'job', string.rep('x', 200)) end
redis.call('XGROUP', 'CREATE', 'stream', 'workers', math.floor(ARGV[1] * 2 / 3))
redis.call('XREADGROUP', 'GROUP', 'workers', 'one', 'STREAMS', 'stream', '>')"""


@contextlib.contextmanager
def redis_server(socket: Path) -> Iterator[redis.Redis]:
    with launched("redis-server", 0, "--unixsocket", str(socket), directory=socket.parent):
        yield redis.Redis(unix_socket_path=str(socket))


def measure(*command: str) -> str:
    start, peak = time.monotonic(), 0.0
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        while process.poll() is None:
            # A process that has just ended reports no memory.
            with contextlib.suppress(TypeError):
                peak = resident_mib(process.pid, "VmHWM")
            time.sleep(0.005)
        if process.returncode:
            raise SystemExit(f"{command[1]} failed")
        summary = process.communicate()[0].splitlines()[-1].partition(" to ")[0]
        return f"{time.monotonic() - start:6.2f} s {peak:4.0f} MiB  {summary}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--keys", type=int, default=20_000)
    parser.add_argument("--port", type=int, default=9400)
    parser.set_defaults(cgroup=None)
    args = parser.parse_args()
    loads = [
        ("keys", MIXED_KEYS, args.keys),
        ("keys", MIXED_KEYS, 10 * args.keys),
        ("elements in one list", ONE_LIST, 100_000),
        ("elements in one list", ONE_LIST, 1_000_000),
        ("entries in one stream of 100 MiB", ONE_STREAM, 460_000),
    ]
    with tempfile.TemporaryDirectory() as work, redis_server(Path(work, "redis")) as source:
        steps = [
            ("from Redis", "import", f"unix://{work}/redis"),
            ("verify", "verify", f"unix://{work}/redis"),
            ("to a file", "export", f"{work}/export"),
            ("from the file", "import", f"{work}/export"),
        ]
        with cluster(args, 3, 2048) as ring:
            for what, script, count in loads:
                source.flushall()
                source.eval(script, 0, count)
                print(count, what)
                for name, verb, place in steps:
                    if verb == "import":
                        ring.clients[0].flushall()
                    print(f"  {name:14}", measure(args.program, verb, place, "--node", ring.addresses[0]), flush=True)


if __name__ == "__main__":
    main()
