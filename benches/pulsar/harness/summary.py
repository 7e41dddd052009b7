"""Formats the results as Markdown tables of medians, ranges and ratios."""

import statistics
from dataclasses import dataclass, field

from harness import FOLIO_WARM_UP_SECONDS, Options

# The ratio of egress to ingress below which the consumers did not keep up.
MIN_EGRESS = 0.98

# The label and the number format of each figure.
FIGURES = {
    "delivered": ("delivered messages/s", ",.0f"),
    "egress": ("egress / ingress", ".3f"),
    "p99": ("publish p99, ms", ",.1f"),
    "cpu": ("server CPU per delivered message, µs", ",.2f"),
    "memory": ("peak memory, MiB", ",.0f"),
    "start": ("exec to first acknowledged publish, ms", ",.0f"),
    "drained": ("including the drain: delivered messages/s", ",.0f"),
    "drained_cpu": ("including the drain: server CPU per message, µs", ",.2f"),
    "load_cpu": ("load generator CPU per message, µs", ",.2f"),
}


@dataclass
class Run:
    """The result of one load on one server. A failed run has no figures."""

    server: str
    load: str
    figures: dict[str, float] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    failure: str | None = None


def describe(run: Run) -> str:
    """Returns a progress message."""
    figures = "; ".join(f"{FIGURES[key][0]} {value:{FIGURES[key][1]}}" for key, value in run.figures.items())
    return f"{run.load}, {run.server}: " + (f"FAILED: {run.failure}" if run.failure else figures)


def spread(values: list[float], style: str) -> str:
    if not values:
        return "no result"
    median = f"{statistics.median(values):{style}}"
    return median if len(values) == 1 else f"{median} ({min(values):{style}} to {max(values):{style}})"


def ratio(folio: list[float], pulsar: list[float]) -> str:
    """Returns the ratio of the medians."""
    if not folio or not pulsar or statistics.median(pulsar) == 0:
        return "no result"
    value = statistics.median(folio) / statistics.median(pulsar)
    return f"{value:.3g} (1/{1 / value:,.1f})" if 0 < value <= 0.5 else f"{value:,.2f}"


def table(runs: list[Run]) -> list[str]:
    """Returns the table and the notes of one load."""
    servers = list(dict.fromkeys(run.server for run in runs))
    passed = {name: [run for run in runs if run.server == name and not run.failure] for name in servers}
    has_ratio = len(servers) == 2
    rows = [["", *map(str.capitalize, servers), "Folio / Pulsar"]]
    rows.append(["runs passed", *(f"{len(passed[n])} of {sum(run.server == n for run in runs)}" for n in servers), ""])
    egress = [[run.figures["egress"] for run in passed[name]] for name in servers]
    kept_up = all(statistics.median(some) >= MIN_EGRESS for some in egress if some)
    for key, (label, style) in FIGURES.items():
        values = [[run.figures[key] for run in passed[name] if key in run.figures] for name in servers]
        if any(values):
            compared = ratio(*values) if has_ratio and key != "egress" else ""
            # While consumers starve, these figures show how a server divides its time, not what it can sustain.
            if key in ("delivered", "cpu") and not kept_up:
                compared = "none: consumers lagged"
            rows.append([label, *(spread(some, style) for some in values), compared])
    rows = [row if has_ratio else row[:-1] for row in rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, ["-" * width for width in widths])
    lines = ["| " + " | ".join(map(str.ljust, row, widths)) + " |" for row in rows] + [""]
    for name in servers:
        if lagged := sum(run.figures["egress"] < MIN_EGRESS for run in passed[name]):
            lines.append(f"- {name}: egress / ingress was below {MIN_EGRESS} in {lagged} of {len(passed[name])} runs")
    lines += [f"- {run.server}: FAILED and excluded: {run.failure}" for run in runs if run.failure]
    return lines + [f"- {run.server}: system noise: {'; '.join(run.warnings)}" for run in runs if run.warnings]


def summarize(options: Options, runs: list[Run]) -> str:
    generator = "pulsar-perf, unverified" if options.pulsar_perf else "folio perf run, verified"
    rate = f"{options.rate:,} messages/s" if options.rate else "unthrottled"
    is_shorter = not options.pulsar_perf and options.warm_up > FOLIO_WARM_UP_SECONDS
    warm_up = f"{options.warm_up} s" + (f" (Folio: {FOLIO_WARM_UP_SECONDS} s)" if is_shorter else "")
    measured = f"{options.seconds} s" + (", rounded up to 10 s intervals" if options.pulsar_perf else "")
    lines = [
        f"Load: {', '.join([generator, f'{options.producers} producers', rate, *options.set])}.",
        f"Warm-up: {warm_up}. Measured: {measured}. Medians, with ranges.",
    ]
    for load in dict.fromkeys(run.load for run in runs):
        lines += ["", f"## {load}", "", *table([run for run in runs if run.load == load])]
    return "\n".join(lines).rstrip().replace("\n\n\n", "\n\n")
