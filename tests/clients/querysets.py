"""django-cacheops without a prefix, in six processes that are spread over the nodes: HOST:PORT..."""

import multiprocessing
import sys
import tempfile
from collections.abc import Callable
from multiprocessing.synchronize import Barrier

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.test.utils import CaptureQueriesContext

PROCESSES = 6
ROUNDS = 12
# Each is a cached query that one save must invalidate.
PAGES = 50


def configure(address: str, database: str) -> None:
    settings.configure(
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database, "OPTIONS": {"timeout": 60}}},
        CACHEOPS_REDIS=f"redis://{address}",
        CACHEOPS={"auth.group": {"ops": "all", "timeout": 3600}},
    )
    django.setup()


def expect(read: Callable[[], object], expected: object, queries: int) -> None:
    """The result of a read, and how often it went to the database."""
    with CaptureQueriesContext(connection) as captured:
        got = read()
    assert (got, len(captured)) == (expected, queries), f"{got} by {len(captured)} queries, not {expected} by {queries}"


def check(number: int, barrier: Barrier) -> None:
    groups = apps.get_model("auth", "Group").objects
    other = (number + 1) % PROCESSES

    def name(of: int) -> str:
        return groups.get(id=of).name

    def counts(of: int) -> set[int]:
        return {groups.filter(id__lt=PROCESSES + of * PAGES + page).count() for page in range(PAGES)}

    if number == 0:
        call_command("migrate", verbosity=0)
    barrier.wait()
    own = groups.create(id=number, name=str(number))
    for turn in range(ROUNDS):
        own.name = f"{number} in {turn}"
        own.save()
        barrier.wait()
        # One process fills the cache, and another finds the entry through another node.
        expect(lambda: name(other), f"{other} in {turn}", queries=1)
        barrier.wait()
        expect(lambda: name(number), own.name, queries=0)
        barrier.wait()

    expect(lambda: counts(number), {PROCESSES}, queries=PAGES)
    barrier.wait()
    expect(lambda: counts(other), {PROCESSES}, queries=0)
    barrier.wait()
    own.delete()
    barrier.wait()
    expect(lambda: counts(other), {0}, queries=PAGES)


def work(number: int, address: str, database: str, barrier: Barrier) -> None:
    try:
        configure(address, database)
        check(number, barrier)
    except BaseException:
        barrier.abort()
        raise


def main(nodes: list[str]) -> None:
    barrier = multiprocessing.Barrier(PROCESSES, timeout=120)
    with tempfile.TemporaryDirectory() as directory:
        arguments = [(number, nodes[number % len(nodes)], f"{directory}/db", barrier) for number in range(PROCESSES)]
        workers = [multiprocessing.Process(target=work, args=args) for args in arguments]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
    if any(worker.exitcode for worker in workers):
        sys.exit(1)
    print("all passed")


if __name__ == "__main__":
    main(sys.argv[1:])
