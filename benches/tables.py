"""Turns the results of the benchmarks into the tables and the chart of docs/benchmarks.md."""

from collections.abc import Callable, Iterable, Sequence
from statistics import median

from chart import Row, bar_chart
from results import Result

# The figures of `failover.py`: their headings, and how the runs of a case are combined.
FAILOVER: dict[str, tuple[str, Callable[[list[float]], float]]] = {
    "stall_ms": ("Stall elsewhere, ms", max),
    "failed": ("Errors elsewhere", sum),
    "own_stall_ms": ("Stall on its host, ms", max),
    "own_failed": ("Errors on its host", sum),
    "lost": ("Lost writes", sum),
}
# By the command of `speed.py`.
LAYOUTS = {"one-node": "single node", "three-nodes": "three members", "leased-reads": "five members"}
# By the trace of `pages.py`.
APPLICATIONS = {"wordpress": "WordPress", "mediawiki": "MediaWiki", "superset": "Superset"}


def table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    first, *rest = (f"| {' | '.join(cells)} |" for cells in [headings, *rows])
    return "\n".join([first, "|---" * len(headings) + "|", *rest])


def grouped(results: list[Result], field: str) -> dict[str, list[Result]]:
    """In the order in which they were measured."""
    groups: dict[str, list[Result]] = {}
    for result in results:
        groups.setdefault(result[field], []).append(result)
    return groups


def ms(microseconds: float) -> str:
    return f"{microseconds / 1000:.{2 if microseconds < 995 else 1}f}"


def wait(milliseconds: float) -> str:
    return f"{milliseconds:.{1 if milliseconds < 9.95 else 0}f}"


def failover_figures(runs: list[Result]) -> list[float]:
    return [combine([run[field] for run in runs]) for field, (_, combine) in FAILOVER.items()]


def failover(results: list[Result]) -> str:
    rows = []
    for fault, of_fault in grouped(results, "fault").items():
        for system, runs in grouped(of_fault, "system").items():
            figures = [*failover_figures(runs), sum(run["stale"] for run in runs)]
            rows.append([fault, system, *(f"{figure:,.0f}" for figure in figures)])
    return table(["one node is", "cache", *(heading.lower() for heading, _ in FAILOVER.values()), "stale reads"], rows)


def failover_chart(results: list[Result]) -> str:
    rows = []
    for fault, of_fault in grouped(results, "fault").items():
        columns = zip(*map(failover_figures, grouped(of_fault, "system").values()), strict=True)
        rows.append(Row(f"One node is {fault}", f"for {of_fault[0]['seconds']} s", [list(column) for column in columns]))
    runs = len(grouped(results, "run"))
    note = f"Shorter is better. Against Valkey Cluster: the longest stall of {runs} runs, and the sum of their errors and lost writes."
    headings = [heading for heading, _ in FAILOVER.values()]
    return bar_chart("When one node fails", note, list(grouped(results, "system")), headings, rows)


def pages(results: list[Result]) -> str:
    rows = []
    for trace, of_trace in grouped(results, "trace").items():
        for pace, own in grouped(of_trace, "pace").items():
            waits = [" / ".join(wait(result[field]) for field in ("median_ms", "mean_ms", "p95_ms")) for result in own]
            rows.append([APPLICATIONS[trace], pace, *waits, f"{own[0]['ratio']:.2f}"])
    layouts = list(grouped(results, "layout"))
    return table(["application", "pace", *layouts, f"{layouts[0]} : remote"], rows)


def sidecar(results: list[Result]) -> str:
    rows = []
    for ours, theirs in zip(results[::2], results[1::2], strict=True):
        fields = "read_p50_us", "read_p99_us", "write_p50_us", "cpu_us_per_request"
        times = [f"{ms(ours[field])} ({ms(theirs[field])})" for field in fields]
        shares = [f"{ours[field]:.0f}%" for field in ("local_reads_percent", "machine_busy_percent")]
        rows.append([ours["layout"], ours["load"], *times, *shares])
    return table(["layout", "load", "median read", "p99 read", "median write", "CPU", "local", "busy"], rows)


def zones(results: list[Result]) -> str:
    rows = []
    for result in results:
        times = [ms(result[field]) for field in ("read p50 us", "read p99 us", "write p50 us")]
        rows.append([result["load"], result["cache"], *times, f"{result['reads within zone percent']:.0f}%", f"{result['stale']:,}"])
    return table(["load", "cache", "median read", "p99 read", "median write", "reads in zone", "stale reads"], rows)


def overload(results: list[Result]) -> str:
    systems = "members", "proxies", "Valkey"
    rows = []
    for request, own in grouped(results, "request").items():
        members, proxies, valkey = (grouped(own, "system")[system][0] for system in systems)
        served = [f"{result['goodput']:,.0f} ({result['share']:.0%})" for result in (members, proxies, valkey)]
        bystander = f"{max(members['p99_ms'], proxies['p99_ms']):,.0f} ({valkey['p99_ms']:,.0f})"
        rows.append([request, *served, bystander, f"{sum(result['failed'] for result in own):,}"])
    return table(["requests", *systems, "bystander", "errors"], rows)


def queue(results: list[Result]) -> str:
    rows = []
    for result in (result for own in grouped(results, "queue").values() for result in own):
        rates = [f"{median(result[side]):,.0f}" for side in ("ours", "theirs")]
        ratio = median(ours / theirs for ours, theirs in zip(result["ours"], result["theirs"], strict=True))
        rows.append([result["queue"], str(result["proxies"]), *rates, f"{ratio:.2f}", f"{median(result['packets']):.0f}"])
    return table(["queue", "proxies", "Quorate", "Valkey", "ratio", "packets per job"], rows)


def throughput(results: list[Result]) -> str:
    rows = []
    for command, of_command in grouped(results, "command").items():
        for title, own in grouped(of_command, "title").items():
            rates = {result["server"]: f"{result['goodput']:,.0f}" for result in own}
            load = title.removesuffix(", pipeline 1").replace("pipeline 16", "pipelined")
            rows.append([LAYOUTS[command], load, *(rates[name] for name in ("Quorate", "Valkey", "Redis"))])
    return table(["layout", "load", "Quorate", "Valkey", "Redis"], rows)


def lease_cost(results: list[Result]) -> str:
    ratios = [result["ratio"] for result in results if result["server"] == "leases off"]
    return (
        f"With half `SET`s, three members serve {min(ratios):.2f} to {max(ratios):.2f} times as many requests as they do with "
        "local reads switched off."
    )


def restart(results: list[Result]) -> str:
    rows = ([result["how"], f"{result['seconds']:.1f}"] for result in results)
    return table(["start", "seconds until ready"], rows)


def records(results: list[Result]) -> str:
    sizes = (f"{result['bytes']:.0f} bytes with {result['keys'] / 1e6:.0f} million keys" for result in results)
    return f"Beyond its key of 16 bytes and its value of 100, a string takes {', and '.join(sizes)}."
