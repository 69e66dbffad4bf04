"""The loads of `queues.py`. Each returns the number of jobs that it has finished, and the seconds that they took."""

import argparse
import base64
import contextlib
import json
import re
import select
import socket
import subprocess
import time
import uuid
from collections.abc import Callable, Generator
from functools import partial
from itertools import cycle, islice

from resp import encode
from scripts import HERE, connect
from speed import Server

# Yields each request, receives its reply, and returns the number of jobs that it has finished.
Worker = Generator[bytes, bytes, int]

WORKERS = 12
REPLY_WAIT_MAX_S = 60
# The IDs of a library's jobs start here, so that all have the same length and look like nothing else in a request or a reply.
FIRST_ID = 100_000_000
JOB_ID = re.compile(rb"\$9\r\n(1\d{8})\r\n")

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


def three_scripts_worker(shas: list[bytes], prefix: bytes, deadline: float) -> Worker:
    """Adds a job, takes one and finishes it, again and again."""
    keys, token = [b"%d" % len(QUEUE_KEYS), *(prefix + name for name in QUEUE_KEYS)], uuid.uuid4().hex.encode()
    add = encode([b"EVALSHA", shas[0], *keys, prefix, b"x" * 100])
    take = encode([b"EVALSHA", shas[1], *keys, prefix, token])
    finish = encode([b"EVALSHA", shas[2], *keys, prefix, token, b"ID"]).removesuffix(b"$2\r\nID\r\n")
    finished = 0
    while time.monotonic() < deadline:
        if not (reply := (yield add)).startswith(b":") or not (reply := (yield take)).startswith(b"*2"):
            raise SystemExit(f"a job is lost: {reply!r}")
        _, length, job, _ = reply.split(b"\r\n", 3)
        if (reply := (yield b"%b%b\r\n%b\r\n" % (finish, length, job))) != b":1\r\n":
            raise SystemExit(f"a lock is lost: {reply!r}")
        finished += 1
    return finished


def job_in(reply: bytes) -> bytes:
    if found := JOB_ID.search(reply):
        return found[1]
    raise SystemExit(f"a job is lost: {reply!r}")


def replaying_worker(requests: list[bytes], recorded_id: bytes, deadline: float) -> Worker:
    """Adds a job before it takes one, so the queue is never empty. Its last job stays unfinished."""
    add, take, finish = requests
    job_in((yield add))
    job = job_in((yield take))
    finished = 0
    while time.monotonic() < deadline:
        job_in((yield add))
        job = job_in((yield finish.replace(recorded_id, job)))
        finished += 1
    return finished


def run_workers(args: argparse.Namespace, server: Server, worker_until: Callable[[float], Worker], completed: str) -> tuple[int, float]:
    """The workers share one loop over bare sockets, because a library could not keep Valkey busy. `completed` is the key of finished jobs."""
    [client] = connect(server, 1)
    client.delete(completed)
    with contextlib.ExitStack() as stack:
        poll, workers, start = stack.enter_context(select.epoll()), {}, time.monotonic()
        for address in islice(cycle(server.addresses), WORKERS):
            host, port = address.split(":")
            connection = stack.enter_context(socket.create_connection((host, int(port))))
            steps = worker_until(start + args.seconds)
            workers[connection.fileno()] = connection, steps
            poll.register(connection, select.EPOLLIN)
            connection.sendall(next(steps))
        count = 0
        while workers:
            if not (ready := poll.poll(REPLY_WAIT_MAX_S)):
                raise SystemExit(f"{server.name} does not reply")
            for number, _ in ready:
                connection, steps = workers[number]
                try:
                    # On loopback, so short a reply arrives in one piece.
                    connection.sendall(steps.send(connection.recv(4096)))
                except StopIteration as end:
                    count += end.value
                    del workers[number]
        seconds = time.monotonic() - start
    if client.zcard(completed) != count:
        raise SystemExit(f"{server.name}: not all {count} jobs are recorded as finished")
    return count, seconds


def three_scripts(args: argparse.Namespace, server: Server) -> tuple[int, float]:
    prefix, clients = f"queue:{uuid.uuid4().hex[:8]}:", connect(server, len(server.addresses))
    [shas] = {tuple(str(client.script_load(script)).encode() for script in (ADD, TAKE, FINISH)) for client in clients}
    return run_workers(args, server, partial(three_scripts_worker, list(shas), prefix.encode()), f"{prefix}completed")


def replayed(name: str, args: argparse.Namespace, server: Server) -> tuple[int, float]:
    """Repeats the requests that the library has sent for one job."""
    queue = f"jobs-{uuid.uuid4().hex[:8]}"
    connect(server, 1)[0].set(f"bull:{queue}:id", FIRST_ID)
    command = ["node", str(HERE / "job_requests.mjs"), name, queue, *server.addresses]
    job = json.loads(subprocess.check_output(command, timeout=REPLY_WAIT_MAX_S))
    requests = [base64.b64decode(request) for request in job["requests"]]
    return run_workers(args, server, partial(replaying_worker, requests, job["id"].encode()), f"bull:{queue}:completed")


def library(name: str, args: argparse.Namespace, server: Server) -> tuple[int, float]:
    """Runs the library itself, which needs more processor time for a job than Valkey does."""
    command = ["node", str(HERE / "jobs.mjs"), name, str(args.jobs), *server.addresses]
    return args.jobs, float(subprocess.check_output(command, timeout=600)) / 1000


QUEUES: dict[str, Callable[[argparse.Namespace, Server], tuple[int, float]]] = {
    "three scripts": three_scripts,
    "Bull's scripts": partial(replayed, "Bull"),
    "BullMQ's scripts": partial(replayed, "BullMQ"),
    "Bull": partial(library, "Bull"),
    "BullMQ": partial(library, "BullMQ"),
}
