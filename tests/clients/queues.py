"""Software that waits in blocking pops, with its defaults. It sends through the first address, and works through the last."""

import asyncio
import multiprocessing
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import redis
import redis_lock
from celery import Celery, chord
from channels_redis.core import RedisChannelLayer
from huey import RedisHuey

NEAR, FAR = (f"redis://{address}" for address in (sys.argv[1], sys.argv[-1]))


@contextmanager
def running(work):
    def alone():
        os.setsid()
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
        work()

    process = multiprocessing.get_context("fork").Process(target=alone)
    process.start()
    try:
        yield
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.join()


def total(numbers):
    return sum(numbers)


def celery_at(url):
    app = Celery(broker=url, backend=url)
    return app, app.task(name="total")(total)


def huey_at(url):
    app = RedisHuey(url=url)
    return app, app.task()(total)


async def channels():
    near, far = RedisChannelLayer([NEAR]), RedisChannelLayer([FAR])
    sockets = [await far.new_channel() for _ in range(5)]
    for socket in sockets:
        await far.group_add("room", socket)
    for number in range(20):
        message = {"type": "chat", "number": number}
        received = asyncio.gather(*map(far.receive, sockets))
        await near.group_send("room", message)
        assert await asyncio.wait_for(received, 30) == [message] * 5


def count_under_lock(url):
    client = redis.from_url(url)
    for _ in range(15):
        with redis_lock.Lock(client, "counter"):
            count = int(client.get("count") or 0)
            time.sleep(0.002)
            client.set("count", count + 1)


signal.alarm(180)
with running(lambda: celery_at(FAR)[0].worker_main(["worker"])), running(lambda: huey_at(FAR)[0].create_consumer().run()):
    asyncio.run(channels())
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(count_under_lock, [NEAR, FAR] * 2))
    assert redis.from_url(NEAR).get("count") == b"60"

    _, task = huey_at(NEAR)
    results = [task([number, 1]) for number in range(50)]
    assert [result.get(blocking=True, timeout=60) for result in results] == list(range(1, 51))

    celery, task = celery_at(NEAR)
    assert task.delay([1, 2]).get(timeout=60) == 3
    assert chord(task.s([number]) for number in range(50))(task.s()).get(timeout=60) == 1225
    assert len(celery.control.ping(timeout=30, limit=1)) == 1
print("all passed")
