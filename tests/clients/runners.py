"""RQ with its defaults, as `runners.mjs`. Its workers do not fork for each job, which would take too long."""

import multiprocessing
import os
import sys
import time

import redis
from rq import Queue, SimpleWorker

NAME = f"jobs-{os.getpid()}"


def note(number):
    os.write(1, f"done {number}\n".encode())


def work(address):
    SimpleWorker([NAME], connection=redis.from_url(f"redis://{address}")).work(logging_level="WARNING")


workers = [multiprocessing.get_context("fork").Process(target=work, args=[address]) for address in sys.argv[1:]]
for worker in workers:
    worker.start()
queue, longest = Queue(NAME, connection=redis.from_url(f"redis://{sys.argv[1]}")), 0.0
for number in range(int(os.environ["JOBS"])):
    start = time.monotonic()
    # RQ accepts a function of the main module only by its name.
    queue.enqueue("__main__.note", number)
    longest = max(longest, time.monotonic() - start)
os.write(1, f"longest {round(1000 * longest)}\n".encode())
workers[0].join()
sys.exit("the worker has quit")
