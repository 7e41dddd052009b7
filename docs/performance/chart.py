"""Draws headline.svg from the tables of the performance pages."""

import argparse
import re
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

PAGES = [Path(__file__).with_name(name) for name in ("README.md", "libraries.md")]
CHART = Path(__file__).with_name("headline.svg")

# The layout, in pixels. A bar of `BASELINE_WIDTH` costs as much as its baseline.
WIDTH = 860
MARGIN = 20
BAR_LEFT = 330
BASELINE_WIDTH = 140
VALUE_LEFT = 650
ROW_HEIGHT = 26

STYLE = """
text { font: 13px Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 16px; font-weight: bold }
.strong { font-weight: bold }
.note { fill: #59636e }
"""


@dataclass(frozen=True)
class Bar:
    """Folio's cost divided by a baseline's, with the lowest and highest ratio of the rounds if the page has them."""

    label: str
    ratio: float
    baseline: str
    spread: tuple[float, float] | None = None


def numbers(cell: str) -> list[float]:
    return [float(number.replace(",", "")) for number in re.findall(r"\d+(?:,\d{3})*(?:\.\d+)?", cell)]


def find_row(page: str, case: str, figure: str) -> list[str]:
    """Returns the remaining cells of the only table row that starts with `case` and `figure`."""
    matches = []
    current_case = ""
    for line in page.splitlines():
        if not line.startswith("|"):
            continue

        cells = [cell.strip() for cell in line.split("|")[1:-1]]
        # An empty first cell continues the case of the row above.
        current_case = cells[0] or current_case
        if current_case == case and cells[1] == figure:
            matches.append(cells[2:])

    if len(matches) != 1:
        sys.exit(f"the pages must have one row for {case!r} and {figure!r}, but have {len(matches)}")
    return matches[0]


def block_bar(label: str, baseline: str, row: list[str]) -> Bar:
    """Reads a cell such as `0.43, 0.13 (0.086 to 0.59)`. Of several medians, the chart shows Folio's worst."""
    medians, spread, _remark = re.split(r"[()]", row[0])
    low, high = numbers(spread)
    return Bar(label, max(numbers(medians)), baseline, (low, high))


def server_bar(label: str, unit: str, row: list[str], index: int = 0) -> Bar:
    """Compares the number at `index` in Folio's cell with the one in Pulsar's."""
    folio = numbers(row[0])[index]
    pulsar = numbers(row[1])[index]
    return Bar(label, folio / pulsar, f"Pulsar's {pulsar:,g} {unit}")


def read_groups(page: str) -> dict[str, list[Bar]]:
    lanes = find_row(page, "Lanes: geometric mean of the eight settings", "Fastest channel")
    calls = find_row(page, "1, 16, 512 callers", "tokio's `mpsc`")
    streaming = find_row(page, "1, 8, 64 streaming tasks with senders", "crossfire")
    alone = find_row(page, "Runs of 32 static payloads: 1 log, 1,000 logs", "Locked deques")
    contended = find_row(page, "Inserter beside four readers, wall time", "Locked deque")
    budget = find_row(page, "`with_budget` insert: 1 MiB of 1 KiB entries, 16 MiB of 128 B", "quick_cache")
    completion = find_row(page, "Inline completion", "Boxed call")

    busy_cpu = find_row(page, "Unthrottled", "CPU per message, µs")
    memory = find_row(page, "Unthrottled", "Peak memory, MiB")
    quiet_cpu = find_row(page, "1,000 per second", "CPU per message, µs")
    latency = find_row(page, "1,000 per second", "End-to-end p50, p99, ms")

    return {
        "Building blocks: CPU time, unless stated": [
            block_bar("Executor: submit from threads, with lanes", "the fastest channel", lanes),
            block_bar("Executor: calls from async tasks", "tokio's mpsc", calls),
            block_bar("Executor: submit from async tasks", "crossfire", streaming),
            block_bar("Range cache: append runs, no readers", "RwLock<VecDeque>", alone),
            block_bar("Range cache: inserter, four readers (wall time)", "RwLock<VecDeque>", contended),
            block_bar("Range cache: inserter with a size limit", "quick_cache", budget),
            block_bar("Completer: complete inline", "a boxed callback", completion),
        ],
        "Server: small messages, synced to disk": [
            server_bar("Unthrottled: CPU time per message", "µs", busy_cpu),
            server_bar("Unthrottled: peak memory", "MiB", memory),
            server_bar("At 1,000 per second: CPU time per message", "µs", quiet_cpu),
            server_bar("At 1,000 per second: end-to-end p99", "ms", latency, index=1),
        ],
    }


def text(x: int, y: int, content: str, style: str = "label") -> str:
    return f'<text x="{x}" y="{y}" class="{style}">{escape(content, quote=False)}</text>'


def draw_bar(bar: Bar, y: int) -> list[str]:
    """Returns the elements of a row whose text stands on the line `y`."""
    elements = [
        text(MARGIN, y, bar.label),
        f'<rect x="{BAR_LEFT}" y="{y - 13}" width="{BASELINE_WIDTH}" height="16" fill="#e1e5ea"/>',
        f'<rect x="{BAR_LEFT}" y="{y - 13}" width="{bar.ratio * BASELINE_WIDTH:.1f}" height="16" fill="#4c9aed"/>',
        text(VALUE_LEFT, y, f"{bar.ratio:.2f}", "strong"),
        text(VALUE_LEFT + 37, y, f"of {bar.baseline}", "note"),
    ]

    if bar.spread:
        left, right = (BAR_LEFT + ratio * BASELINE_WIDTH for ratio in bar.spread)
        elements.append(f'<path d="M{left:.1f} {y - 9}v8m0 -4H{right:.1f}m0 -4v8" fill="none" stroke="#1f2328"/>')
    return elements


def draw(groups: dict[str, list[Bar]]) -> str:
    y = 32
    elements = [text(MARGIN, y, "Folio's cost (blue) as a share of the baseline's (grey). Shorter is better.", "title")]

    for heading, bars in groups.items():
        y += ROW_HEIGHT + 10
        elements.append(text(MARGIN, y, heading, "strong"))
        for bar in bars:
            y += ROW_HEIGHT
            elements += draw_bar(bar, y)

    y += ROW_HEIGHT + 10
    note = "Medians on two virtual cores. Lines span all rounds. Of several loads or cache sizes, the worst is shown."
    elements.append(text(MARGIN, y, note, "note"))

    height = y + MARGIN
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">',
        f"<style>{STYLE}</style>",
        # An opaque background keeps the text readable on a dark page.
        f'<rect width="{WIDTH}" height="{height}" rx="6" fill="#fff"/>',
        *elements,
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="fail if the chart is out of date, and write nothing")
    arguments = parser.parse_args()

    chart = draw(read_groups("\n".join(page.read_text(encoding="utf-8") for page in PAGES)))
    if not arguments.check:
        CHART.write_text(chart, encoding="utf-8")
    elif CHART.read_text(encoding="utf-8") != chart:
        sys.exit(f"{CHART} is out of date; run `python3 {__file__}`")


if __name__ == "__main__":
    main()
