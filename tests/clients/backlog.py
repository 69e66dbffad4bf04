"""Celery, and workers on streams, with a backlog: HOST:PORT... CASE names one of the functions below."""

import multiprocessing
import os
import select
import signal
import sys
import time

import redis
from celery import Celery

NEAR, FAR = (f"redis://{address}" for address in (sys.argv[1], sys.argv[-1]))
client = redis.from_url(NEAR, protocol=2, decode_responses=True)


def length(text):
    return len(text)


def celery_worker():
    app = Celery(broker=FAR)
    app.task(name="length")(length)
    app.Worker(pool="solo", quiet=True, without_mingle=True).start()


def countdown():
    worker = multiprocessing.get_context("fork").Process(target=celery_worker)
    worker.start()
    try:
        app = Celery(broker=NEAR)
        for _ in range(1400):
            app.send_task("length", ["x" * 9000], countdown=3000)
        while client.hlen("unacked") < 1400:
            assert worker.is_alive()
            time.sleep(0.1)
    finally:
        worker.kill()


def full():
    """Prints "full" at the first refusal, and adds jobs until the input ends."""
    streams = [f"queue:events:{number}" for number in range(12)]
    for stream in streams:
        client.xgroup_create(stream, "workers", "0", mkstream=True)
    accepted = refused = 0
    while not select.select([sys.stdin], [], [], 0)[0]:
        try:
            client.xadd(streams[accepted % len(streams)], {"number": accepted, "text": "x" * 6000})
            accepted += 1
        except redis.OutOfMemoryError:
            assert sum(map(client.xlen, streams)) == accepted
            if (refused := refused + 1) == 1:
                print("full", flush=True)
            time.sleep(0.005)
    new = dict.fromkeys(streams, ">")
    client.xreadgroup("workers", "dead", new, count=5)
    batches = [(stream, client.xautoclaim(stream, "workers", "alive", 0)[1]) for stream in streams]
    done = []
    while batches:
        for stream, entries in batches:
            ids = [entry for entry, _ in entries]
            done += [int(fields["number"]) for _, fields in entries]
            client.pipeline().xack(stream, "workers", *ids).xdel(stream, *ids).execute()
        batches = client.xreadgroup("workers", "alive", new, count=10)
    assert sorted(done) == list(range(accepted))


signal.signal(signal.SIGALRM, lambda *_: sys.exit("the jobs are not done"))
signal.alarm(240)
globals()[os.environ["CASE"]]()
print("all passed")
