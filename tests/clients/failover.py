"""failover.py PORT: writes and reads in cluster mode until its input ends, and prints the longest time without success."""

import select
import sys
import time

import redis


def main():
    client = redis.RedisCluster("127.0.0.1", int(sys.argv[1]), socket_timeout=1, socket_connect_timeout=1)
    client.incr("python")
    print("ready", flush=True)
    last, longest = time.monotonic(), 0
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        try:
            count = client.incr("python")
            assert int(client.get("python")) >= count
        except (OSError, redis.RedisError, redis.exceptions.RedisClusterException):
            continue
        last, longest = time.monotonic(), max(longest, time.monotonic() - last)
    print(max(longest, time.monotonic() - last))


main()
