"""Runs the benchmarks of the manual on one release build, and writes its tables and the README's charts.

Needs root, and all that the scripts need. Run it in the repository, on a machine that does nothing else. It takes about
an hour. The figures behind the tables stay in target/benchmarks, in a directory for each commit.
"""

import argparse
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import results
import tables

DOCS = Path("docs")
MANUAL = DOCS / "benchmarks.md", DOCS / "reference/capacity.md"
SOURCE = "src", "Cargo.toml", "Cargo.lock"
OVERLOAD = "overload.py target/release/quorate --factors 10 --sizes 100 16000 1000000"
PAGES = [*["pages.py --traces wordpress mediawiki superset --paces busy"] * 3, "pages.py --paces quiet"]
# The libraries themselves cannot keep Valkey busy.
QUEUES = "three scripts", "Bull's scripts", "BullMQ's scripts"
# The manual has a block for each: the scripts that measure it, and what makes its text.
SECTIONS: dict[str, tuple[list[str], Callable[[list[results.Result]], str]]] = {
    "pages": ([*PAGES, "pages.py --traces wordpress --paces very-quiet"], tables.pages),
    "failover": (["failover.py --runs 3"], tables.failover),
    "sidecar": (["sidecar.py --trace {trace} --zones"], tables.sidecar),
    "zones": (["sidecar.py --trace {trace} --nodes --proxies --reads 95"], tables.zones),
    "overload": ([f"{OVERLOAD} --valkey valkey-server", f"{OVERLOAD} --proxies 2"], tables.overload),
    "queue": ([f"queues.py --turns 5 --proxies 2 6 --queues {shlex.join(QUEUES)}"], tables.queue),
    "throughput": (["speed.py one-node three-nodes --pipeline 1 --pipeline 16"], tables.throughput),
    "lease-cost": (["speed.py lease-cost"], tables.lease_cost),
    "restart": (["restart.py"], tables.restart),
    "records": (["full.py records"], tables.records),
}
# By their sections.
CHARTS = {"pages": tables.pages_chart, "failover": tables.failover_chart}
# Latencies from a busier machine would describe the machine, and not the caches.
BUSY_PERCENT_MAX = 50


def output_of(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip("\n")


def release_of(name: str) -> str:
    """Valkey installs a `redis-server` too, which must not pass for Redis."""
    program = f"{name.lower()}-server"
    found = re.match(rf"{name} server v=(\S+)", output_of(program, "--version"))
    if not found:
        raise SystemExit(f"the first {program} in PATH is not {name}")
    return f"{name} {found[1]}"


def method(commit: str) -> str:
    model = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(encoding="utf-8"), re.MULTILINE)
    servers = f"{release_of('Valkey')} and {release_of('Redis')}"
    processor = re.sub(r"\(R\)| Processor", "", model[1]) if model else os.uname().machine
    return f"Commit {commit}, {servers}, on Linux with {len(os.sched_getaffinity(0))} cores ({processor})."


def measure(command: str, trace: Path, file: Path) -> None:
    """The file appears only if the command has succeeded, on a machine with time to spare."""
    partial = file.with_suffix(".partial")
    partial.unlink(missing_ok=True)
    script, *arguments = (word.format(trace=trace) for word in shlex.split(command))
    print(f"== {script}", *arguments, flush=True)
    variables = {**os.environ, results.VARIABLE: str(partial.absolute())}
    subprocess.run([sys.executable, f"benches/{script}", *arguments], check=True, env=variables)
    busy_percent = max(result.get("machine_busy_percent", 0) for result in results.read(partial))
    if busy_percent >= BUSY_PERCENT_MAX:
        raise SystemExit(f"the machine was {busy_percent:.0f} % busy during {script}: stop its other work, and use --resume")
    partial.rename(file)


def write_block(name: str, text: str) -> None:
    start, end = f"<!-- {name} -->\n", "<!-- end -->\n"
    [page] = (page for page in MANUAL if start in page.read_text(encoding="utf-8"))
    before, rest = page.read_text(encoding="utf-8").split(start)
    page.write_text(f"{before}{start}{text}\n{end}{rest.split(end, 1)[1]}", encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("trace", type=Path, help="web07, with one key per line; may be compressed with zstd")
    parser.add_argument("--resume", action="store_true", help="keep what was measured on this commit")
    args = parser.parse_args()
    if output_of("git", "status", "--porcelain", *SOURCE):
        raise SystemExit("commit the source first: the manual names the commit of its figures")
    commit = output_of("git", "log", "-1", "--format=%h", "--", *SOURCE)
    blocks = {"method": method(commit)}
    measured: dict[str, list[results.Result]] = {name: [] for name in SECTIONS}
    subprocess.run(["cargo", "build", "--locked", "--release", "--bin", "quorate"], check=True)
    directory = Path("target/benchmarks", commit)
    directory.mkdir(parents=True, exist_ok=True)
    for name, (commands, text_of) in SECTIONS.items():
        for number, command in enumerate(commands):
            file = directory / f"{name}-{number}.jsonl"
            if not (args.resume and file.exists()):
                measure(command, args.trace, file)
            measured[name] += results.read(file)
        blocks[name] = text_of(measured[name])
    # Only now, so that the manual never mixes two commits.
    for name, text in blocks.items():
        write_block(name, text)
    for name, chart_of in CHARTS.items():
        (DOCS / f"{name}.svg").write_text(chart_of(measured[name]), encoding="utf-8")


if __name__ == "__main__":
    main()
