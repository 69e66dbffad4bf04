"""Turns the results of the benchmarks into the tables and the charts of the manual."""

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
LAYOUTS = {"one-node": "single node", "three-nodes": "three members"}
# By the trace of `pages.py`.
APPLICATIONS = {"wordpress": "WordPress", "mediawiki": "MediaWiki", "superset": "Superset"}
# The layouts of `pages.py` that the chart shows, with their names in it.
CHARTED = {"proxies of 3 members": "Quorate, through a proxy", "remote Valkey": "Valkey, 1 ms away", "Valkey on localhost": "Valkey on localhost"}
# A server with one thread that has used less of its core was waiting for its clients.
SATURATED_CORES = 0.9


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


def rate(per_second: float, server: Result) -> str:
    """Marks a lower bound: a rate at which the server had time to spare."""
    return f"{'≥' if server['cores'] < SATURATED_CORES else ''}{per_second:,.0f}"


def with_load(text: str, results: list[Result]) -> str:
    return f"{text}\n\nThe machine was at most {max(result['machine_busy_percent'] for result in results):.0f} % busy."


def failover_figures(runs: list[Result]) -> list[float]:
    return [combine([run[field] for run in runs]) for field, (_, combine) in FAILOVER.items()]


def failover(results: list[Result]) -> str:
    rows = []
    for fault, of_fault in grouped(results, "fault").items():
        for system, runs in grouped(of_fault, "system").items():
            figures = [*failover_figures(runs), sum(run["stale"] for run in runs)]
            rows.append([fault, system, *(f"{figure:,.0f}" for figure in figures)])
    headings = ["one node is", "cache", *(heading.lower() for heading, _ in FAILOVER.values()), "stale reads"]
    return with_load(table(headings, rows), results)


def failover_chart(results: list[Result]) -> str:
    rows = []
    for fault, of_fault in grouped(results, "fault").items():
        columns = zip(*map(failover_figures, grouped(of_fault, "system").values()), strict=True)
        rows.append(Row(f"One node is {fault}", f"for {of_fault[0]['seconds']} s", [list(column) for column in columns]))
    runs = len(grouped(results, "run"))
    note = f"Shorter is better. Against Valkey Cluster: the longest stall of {runs} runs, and the sum of their errors and lost writes."
    headings = [heading for heading, _ in FAILOVER.values()]
    return bar_chart("When one node fails", note, list(grouped(results, "system")), headings, rows)


def page_wait(runs: list[Result], field: str) -> float:
    return float(median(run[field] for run in runs))


def pages(results: list[Result]) -> str:
    rows = []
    for trace, of_trace in grouped(results, "trace").items():
        for pace, own in grouped(of_trace, "pace").items():
            layouts = grouped(own, "layout").values()
            waits = [f"{wait(page_wait(runs, 'median_ms'))} ({wait(page_wait(runs, 'p95_ms'))})" for runs in layouts]
            rows.append([f"{APPLICATIONS[trace]}, {pace}", *waits])
    return with_load(table(["site", *grouped(results, "layout")], rows), results)


def pages_chart(results: list[Result]) -> str:
    rows = []
    for pace, note in [("busy", "50 ms between pages"), ("quiet", "3 s between pages")]:
        traces = grouped(grouped(results, "pace")[pace], "trace")
        layouts = (grouped(traces[trace], "layout") for trace in APPLICATIONS)
        rows.append(Row(f"A {pace} site", note, [[page_wait(runs[name], "median_ms") for name in CHARTED] for runs in layouts]))
    note = "Shorter is better. The median page, in milliseconds. Each application has its own scale."
    return bar_chart("What a page waits for its cache", note, list(CHARTED.values()), list(APPLICATIONS.values()), rows)


def sidecar(results: list[Result]) -> str:
    rows = []
    for ours, theirs in zip(results[::2], results[1::2], strict=True):
        fields = "read_p50_us", "read_p99_us", "write_p50_us", "cpu_us_per_request"
        times = [f"{ms(ours[field])} ({ms(theirs[field])})" for field in fields]
        rows.append([f"{ours['layout']}, {ours['load']}", *times, f"{ours['local_reads_percent']:.0f}%"])
    return with_load(table(["layout and load", "median read", "p99 read", "median write", "CPU", "local"], rows), results)


def zones(results: list[Result]) -> str:
    rows = []
    for result in results:
        times = [ms(result[field]) for field in ("read p50 us", "read p99 us", "write p50 us")]
        rows.append([result["load"], result["cache"], *times, f"{result['reads within zone percent']:.0f}%", f"{result['stale']:,}"])
    headings = ["load", "cache", "median read", "p99 read", "median write", "reads in zone", "stale reads"]
    return with_load(table(headings, rows), results)


def overload(results: list[Result]) -> str:
    systems = "members", "proxies", "Valkey"
    rows = []
    for request, own in grouped(results, "request").items():
        members, proxies, valkey = (grouped(own, "system")[system][0] for system in systems)
        served = [f"{result['peak']:,.0f} ({result['share']:.0%})" for result in (members, proxies)]
        served.append(f"{rate(valkey['peak'], valkey)} ({valkey['share']:.0%})")
        bystander = f"{max(members['p99_ms'], proxies['p99_ms']):,.0f} ({valkey['p99_ms']:,.0f})"
        rows.append([request, *served, bystander, f"{sum(result['failed'] for result in own):,}"])
    return table(["requests", *systems, "bystander", "errors"], rows)


def queue(results: list[Result]) -> str:
    rows = []
    for name, of_queue in grouped(results, "queue").items():
        for ours, theirs in zip(of_queue[::2], of_queue[1::2], strict=True):
            rates = [f"{ours['goodput']:,.0f}", rate(theirs["goodput"], theirs)]
            rows.append([name, str(ours["proxies"]), *rates, f"{ours['processor_ms']:.2f} ({theirs['processor_ms']:.2f})"])
    return table(["queue", "proxies", "Quorate", "Valkey", "CPU per job"], rows)


def throughput(results: list[Result]) -> str:
    rows = []
    for command, of_command in grouped(results, "command").items():
        for title, own in grouped(of_command, "title").items():
            ours, *others = (grouped(own, "server")[name][0] for name in ("Quorate", "Valkey", "Redis"))
            load = title.removesuffix(", pipeline 1").replace("pipeline 16", "pipelined")
            rows.append([LAYOUTS[command], load, f"{ours['goodput']:,.0f}", *(rate(other["goodput"], other) for other in others)])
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
