"""Formats the results as Markdown tables of medians, ranges and ratios."""

import statistics
from dataclasses import dataclass, field

from harness import LOADS, PRODUCERS, SYNC_LOOP, Options, Target
from harness.usage import THREAD

# The share of the published rate, or of a fixed rate, below which a server did not keep up.
MIN_EGRESS = 0.98
# The share of a server's CPU time below which a thread is not listed.
MIN_THREAD_SHARE = 0.005
# The multiple of the floor's CPU time that replaces a target below the floor.
NEAR_FLOOR = 1.2

# The label and the number format of each figure.
FIGURES = {
    "delivered": ("delivered messages/s", ",.0f"),
    "egress": ("egress / ingress", ".3f"),
    "cpu": ("server CPU per message, µs", ",.2f"),
    "switches": ("context switches per message", ",.3f"),
    "p50": ("publish p50, ms", ",.3f"),
    "p99": ("publish p99, ms", ",.2f"),
    "e2e_p50": ("end-to-end p50, ms", ",.3f"),
    "e2e_p99": ("end-to-end p99, ms", ",.2f"),
    "memory": ("peak memory, MiB", ",.0f"),
    "reused_memory": ("peak memory after earlier loads, MiB", ",.0f"),
    "start": ("exec to first acknowledged publish, ms", ",.0f"),
    "drained": ("including the drain: delivered messages/s", ",.0f"),
    "drained_cpu": ("including the drain: server CPU per message, µs", ",.2f"),
    "load_cpu": ("load generator CPU per message, µs", ",.2f"),
    "sync_messages": ("messages per sync", ",.0f"),
    "sync_cpu": ("CPU per sync, µs", ",.1f"),
    "sync_rate": ("written, MB/s", ",.1f"),
}
# The figures that are shown only if a server did not keep up.
DRAIN_FIGURES = ("drained", "drained_cpu")


@dataclass
class Run:
    """The result of one load on one server. A failed run has no figures."""

    server: str
    load: str
    figures: dict[str, float] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    failure: str | None = None


@dataclass(frozen=True)
class Results:
    """The runs of one load."""

    runs: list[Run]
    rate: int | None
    # The parts of the floor.
    floors: tuple[str, ...]

    def values(self, server: str, key: str) -> list[float]:
        """Returns a figure of each run that passed. The server "floor" combines the two floors."""
        if server != "floor":
            return [run.figures[key] for run in self.runs if run.server == server and key in run.figures]
        parts = [median for name in self.floors if (median := self.median(name, key)) is not None]
        if len(parts) < len(self.floors) or key not in ("delivered", "cpu", "p50"):
            return []
        return [min(parts) if key == "delivered" else sum(parts)]

    def median(self, server: str, key: str) -> float | None:
        values = self.values(server, key)
        return statistics.median(values) if values else None

    def has_lagged(self, server: str) -> bool:
        """Returns whether the server's backlog grew, or it fell short of the fixed rate."""
        egress, delivered = self.median(server, "egress"), self.median(server, "delivered")
        if egress is None or delivered is None:
            return False
        return egress < MIN_EGRESS or delivered < MIN_EGRESS * (self.rate or 0)

    def ratio(self, key: str, reference: str) -> float | str:
        """Returns the ratio of Folio's median to the reference's, or the reason why there is none."""
        folio, other = self.median("folio", key), 1 if reference == "absolute" else self.median(reference, key)
        if folio is None or not other:
            return ""
        # While consumers starve, these figures show how a server divides its time, not what it can sustain.
        if key in ("delivered", "cpu") and (self.has_lagged("folio") or self.has_lagged(reference)):
            return "none: a server lagged"
        return folio / other


def describe(run: Run) -> str:
    """Returns a progress message."""
    keys = [key for key in FIGURES if key in run.figures and key not in DRAIN_FIGURES]
    figures = "; ".join(f"{FIGURES[key][0]} {run.figures[key]:{FIGURES[key][1]}}" for key in keys)
    return f"{run.load}, {run.server}: " + (f"FAILED: {run.failure}" if run.failure else figures)


def spread(values: list[float], style: str) -> str:
    if not values:
        return ""
    median = f"{statistics.median(values):{style}}"
    return median if len(values) == 1 else f"{median} ({min(values):{style}} to {max(values):{style}})"


def show(ratio: float | str) -> str:
    if isinstance(ratio, str):
        return ratio
    return f"1/{1 / ratio:,.1f}" if 0 < ratio <= 0.2 else f"{ratio:,.2f}"


def markdown(rows: list[list[str]]) -> list[str]:
    """Returns a table without the columns that have only a heading."""
    columns = [column for column in zip(*rows, strict=True) if any(column[1:])]
    widths = [max(map(len, column)) for column in columns]
    cells = [*zip(*columns, strict=True)]
    cells.insert(1, tuple("-" * width for width in widths))
    return ["| " + " | ".join(map(str.ljust, row, widths)) + " |" for row in cells] + [""]


def table(results: Results) -> list[str]:
    """Returns the table and the notes of one load."""
    runs = results.runs
    servers = [*dict.fromkeys(run.server for run in runs), "floor"]
    references = ["pulsar", "baseline", "floor"]
    rows = [["", *map(str.capitalize, servers), *(f"Folio / {name.capitalize()}" for name in references)]]
    passes = [[not run.failure for run in runs if run.server == name] for name in servers]
    rows.append(["runs passed", *(f"{sum(each)} of {len(each)}" if each else "" for each in passes), "", "", ""])
    for key, (label, style) in FIGURES.items():
        values = [results.values(name, key) for name in servers]
        if any(values) and (key not in DRAIN_FIGURES or any(map(results.has_lagged, servers))):
            ratios = ["" if key == "egress" else show(results.ratio(key, name)) for name in references]
            rows.append([label, *(spread(some, style) for some in values), *ratios])
    folios = [run for run in runs if run.server in ("folio", "baseline")]
    for key in sorted({key for run in folios for key in run.figures if key.startswith(THREAD)}):
        if any(run.figures.get(key, 0) > MIN_THREAD_SHARE * run.figures.get("cpu", 0) for run in folios):
            cells = [spread(results.values(n, key), ",.3f") if n in ("folio", "baseline") else "" for n in servers]
            rows.append([f"CPU per message of `{key.removeprefix(THREAD)}`, µs", *cells, "", "", ""])
    lines = markdown(rows)
    for name in servers:
        egress = results.values(name, "egress")
        if lagged := sum(value < MIN_EGRESS for value in egress):
            lines.append(f"- {name}: egress / ingress was below {MIN_EGRESS} in {lagged} of {len(egress)} runs")
    lines += [f"- {run.server}: FAILED and excluded: {run.failure}" for run in runs if run.failure]
    return lines + [f"- {run.server}: noise: {'; '.join(run.warnings)}" for run in runs if run.warnings]


def verdict(target: Target, ratio: float | str, of_floor: float | str) -> str:
    if isinstance(ratio, str):
        return "no result"
    sign = 1 if target.figure == "delivered" else -1
    if target.goal is not None and sign * ratio >= sign * target.goal:
        return "goal met"
    if sign * ratio >= sign * target.target:
        return "target met"
    if target.figure == "cpu" and isinstance(of_floor, float) and ratio / of_floor > target.target:
        return f"target below the floor; {of_floor:.2f} times that: {'met' if of_floor <= NEAR_FLOOR else 'missed'}"
    return "missed"


def targets(results: dict[str, Results]) -> list[str]:
    """Returns the table of the targets whose reference has run."""
    rows = [["load", "figure", "Folio", "reference", "ratio", "target", "goal", "result"]]
    for load, each in results.items():
        servers = {"absolute", *("floor" if run.server == "forwarder" else run.server for run in each.runs)}
        for target in LOADS[load].targets:
            if {"folio", target.reference} <= servers:
                (label, style), ratio = FIGURES[target.figure], each.ratio(target.figure, target.reference)
                folio, other = (each.median(name, target.figure) for name in ("folio", target.reference))
                row = [load, label, "" if folio is None else f"{folio:{style}}"]
                row += ["", ""] if other is None else [f"{other:{style}} ({target.reference})", show(ratio)]
                result = verdict(target, ratio, each.ratio(target.figure, "floor"))
                rows.append([*row, show(target.target), show(target.goal or ""), result])
    return ["", "## Targets", "", *markdown(rows)] if len(rows) > 1 else []


def summarize(options: Options, runs: list[Run]) -> str:
    generator = "pulsar-perf, unverified" if options.pulsar_perf else "folio perf run or the Java client, verified"
    measured = f"{options.seconds} s" + (", rounded up to 10 s intervals" if options.pulsar_perf else "")
    lines = [
        f"Load: {', '.join([generator, *options.set, *(f'Pulsar with {each}' for each in options.pulsar_set)])}.",
        f"Warm-up of a JVM: at least {options.warm_up} s. Measured: {measured}. Medians, with ranges.",
    ]
    results = {}
    for name in dict.fromkeys(run.load for run in runs):
        load = LOADS[name].resolve(options)
        floors = ("forwarder", SYNC_LOOP) if load.writes else ("forwarder",)
        results[name] = Results([run for run in runs if run.load == name], load.rate, floors)
        rate = f"{load.rate:,} messages/s" if load.rate else "unthrottled"
        clients = f"Producers: {load.producers}, each with {load.outstanding} in flight"
        about = f"{load.java.describe() if load.java else clients}; {load.payload_bytes:,} B; {rate}."
        lines += ["", f"## {name}", "", about, "", *table(results[name])]
    # The targets apply only to the loads as they are defined.
    if not (options.pulsar_perf or options.rate or options.set or options.producers != PRODUCERS):
        lines += targets(results)
    return "\n".join(lines).rstrip().replace("\n\n\n", "\n\n")
