"""Draws headline.svg from the tables of the performance pages."""

import argparse
import re
import sys
from dataclasses import dataclass
from html import escape
from pathlib import Path

SERVER_PAGE = Path(__file__).with_name("README.md")
LIBRARIES_PAGE = Path(__file__).with_name("libraries.md")
CHART = Path(__file__).with_name("headline.svg")

# The layout, in pixels. A bar of `BASELINE_WIDTH` costs as much as its baseline.
WIDTH = 890
MARGIN = 20
BAR_LEFT = 330
BASELINE_WIDTH = 85
BAR_RIGHT = 640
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


def find_cell(page: str, row: tuple[str, ...], column: str) -> str:
    """Returns the only cell that is in a table row starting with the cells `row`, under the heading `column`."""
    matches = []
    headings: list[str] = []
    first_cell = ""
    for line in page.splitlines():
        if not line.startswith("|"):
            headings = []
            continue

        cells = [cell.strip() for cell in line.split("|")[1:-1]]
        headings = headings or cells
        # An empty first cell continues the case of the row above.
        first_cell = cells[0] or first_cell
        if (first_cell, *cells[1 : len(row)]) == row and column in headings:
            matches.append(cells[headings.index(column)])

    if len(matches) != 1:
        sys.exit(f"the page must have one cell for {row!r} under {column!r}, but has {len(matches)}")
    return matches[0]


def read_libraries(page: str) -> dict[str, list[Bar]]:
    """Reads the main cases of the libraries."""

    def cost(label: str, baseline: str, column: str, *row: str) -> Bar:
        """Reads a cell such as `0.43 (0.086 to 0.59)`, of which the range is optional."""
        ratio, *spread = numbers(find_cell(page, row, column))
        return Bar(label, ratio, baseline, (spread[0], spread[1]) if spread else None)

    def handover(label: str, load: str) -> Bar:
        """Reads the executor's ratio to the best peer of a load, and the name of that peer."""
        return cost(label, find_cell(page, (load,), "Best peer"), "To the best peer", load)

    def rate(label: str, baseline: str, case: str) -> Bar:
        """Reads a ratio of rates, and inverts it."""
        ratio, low, high = numbers(find_cell(page, (case,), baseline))
        return Bar(label, 1 / ratio, baseline, (1 / high, 1 / low))

    deque = "RwLock<VecDeque>"
    counter = "a depth counter"
    chain = "Chain of 20,000 with depth limit 10, wall time"
    return {
        "Executor: wall time": [
            handover("61 channels of 13 async tasks, bound of 100", "funnels-100"),
            handover("Async actors pass 41 tokens", "actors-41"),
            handover("1 async task streams", "stream-1"),
            handover("64 async tasks stream", "stream-64"),
            handover("1 async caller", "callers-1"),
            handover("512 async callers", "callers-512"),
            handover("4 threads, bounded", "bounded-4"),
            handover("4 threads, unbounded", "unbounded-4"),
        ],
        "Range cache: CPU time, unless stated": [
            cost("Append beside four readers, p99.9 wall time", deque, "Ratio", "Four followers, p99.9"),
            cost("The same, median wall time", deque, "Ratio", "Four followers, p50"),
            cost("Append to 1,000 logs, without readers", deque, "1,000 logs", "Runs of 32 static payloads"),
            cost("Read 64 entries", deque, "Ratio to the locked deque", "Read 64 entries with `contiguous`"),
        ],
        "Completer: CPU time, unless stated": [
            cost("Complete inline", counter, "Ratio", "Inline completion", "Hand-written counter"),
            cost("A chain of 20,000, wall time", counter, "Ratio", chain, "Hand-written counter"),
        ],
        "Write-ahead log: wall time": [
            rate("Synced appends from 64 async tasks", "raft-engine", "64 tokio tasks, one log"),
            rate("Synced appends from 1 async task", "okaywal", "1 tokio task"),
            cost("Synced batches of 16 entries", "a plain file", "Plain file", "16 entries of 1 KiB, with trimming"),
            cost("Read 64 old entries", "raft-engine", "raft-engine", "Catch-up read of 64 entries"),
        ],
    }


def read_server(page: str) -> dict[str, list[Bar]]:
    """Reads the costs of the release build."""

    def cost(label: str, unit: str, *row: str) -> Bar:
        folio = numbers(find_cell(page, row, "Folio"))[0]
        pulsar = numbers(find_cell(page, row, "Pulsar"))[0]
        return Bar(label, folio / pulsar, f"Pulsar's {pulsar:,g} {unit}")

    cpu = "CPU per message, µs"
    return {
        "Server: the release build, synced to disk": [
            cost("Unbatched: CPU time per message", "µs", "Unthrottled", cpu),
            cost("Unbatched: peak memory", "MiB", "Unthrottled", "Peak memory, MiB"),
            cost("At 1,000 per second: CPU time per message", "µs", "1,000 per second", cpu),
            cost("At 1,000 per second: end-to-end p99", "ms", "1,000 per second", "End-to-end p99, ms"),
            cost("Batched: CPU time per message", "µs", "Unthrottled batches", cpu),
            cost("Fan-out to 50 connections: CPU time", "µs", "Fan-out over 50 connections", cpu),
        ],
    }


def text(x: int, y: int, content: str, style: str = "label") -> str:
    return f'<text x="{x}" y="{y}" class="{style}">{escape(content, quote=False)}</text>'


def draw_bar(bar: Bar, y: int) -> list[str]:
    """Returns the elements of a row whose text stands on the line `y`."""
    width = min(bar.ratio * BASELINE_WIDTH, BAR_RIGHT - BAR_LEFT)
    colour = "#4c9aed" if bar.ratio <= 1 else "#e8a13a"
    elements = [
        text(MARGIN, y, bar.label),
        f'<rect x="{BAR_LEFT}" y="{y - 15}" width="{BASELINE_WIDTH}" height="20" fill="#e1e5ea"/>',
        f'<rect x="{BAR_LEFT}" y="{y - 11}" width="{width:.1f}" height="12" fill="{colour}"/>',
        text(VALUE_LEFT, y, f"{bar.ratio:#.2g}", "strong"),
        text(VALUE_LEFT + 58, y, f"of {bar.baseline}", "note"),
    ]

    if bar.spread:
        left, right = (min(BAR_LEFT + ratio * BASELINE_WIDTH, BAR_RIGHT) for ratio in bar.spread)
        elements.append(f'<path d="M{left:.1f} {y - 9}v8m0 -4H{right:.1f}m0 -4v8" fill="none" stroke="#1f2328"/>')
    return elements


def draw(groups: dict[str, list[Bar]]) -> str:
    y = 32
    title = "Folio's cost, divided by that of the best alternative (grey). Shorter is better."
    elements = [text(MARGIN, y, title, "title")]

    for heading, bars in groups.items():
        y += ROW_HEIGHT + 10
        elements.append(text(MARGIN, y, heading, "strong"))
        for bar in bars:
            y += ROW_HEIGHT
            elements += draw_bar(bar, y)

    y += ROW_HEIGHT + 10
    note = "Medians on two virtual cores of an AMD EPYC. Lines span all rounds. Long bars and lines are cut off."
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

    libraries = read_libraries(LIBRARIES_PAGE.read_text(encoding="utf-8"))
    server = read_server(SERVER_PAGE.read_text(encoding="utf-8"))
    chart = draw(libraries | server)
    if not arguments.check:
        CHART.write_text(chart, encoding="utf-8")
    elif CHART.read_text(encoding="utf-8") != chart:
        sys.exit(f"{CHART} is out of date; run `python3 {__file__}`")


if __name__ == "__main__":
    main()
