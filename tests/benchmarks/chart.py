"""Draws the worker comparison of a benchmark run: python tests/benchmarks/chart.py bench.jsonl > docs/images/workers.svg"""

import json
import re
import sys
from pathlib import Path

LEFT, WIDTH, ROW = 290, 380, 28
COLOURS = {"plain": "#4c86c6", "async": "#e39a3b"}


def draw(lines):
    bars = [(*match.groups(), line) for line in lines if (match := re.match(r"frameworks: (\w+) handlers (.*), to", line["name"]))]
    scale, bottom = WIDTH / max(line["high"] for *_, line in bars), 44 + ROW * len(bars)
    yield f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 {bottom + 28}" font-family="sans-serif" font-size="13">'
    yield '<rect width="100%" height="100%" fill="white"/>'
    yield '<text x="12" y="24" font-weight="bold">Worker throughput relative to the fastest peer (median and range)</text>'
    for row, (mode, workload, line) in enumerate(bars):
        y, low, high = 44 + ROW * row, LEFT + line["low"] * scale, LEFT + line["high"] * scale
        yield f'<text x="{LEFT - 8}" y="{y + 15}" text-anchor="end">{workload}, {mode}</text>'
        yield f'<rect x="{LEFT}" y="{y}" width="{line["ratio"] * scale:.0f}" height="20" fill="{COLOURS[mode]}"/>'
        yield f'<path d="M{low:.0f} {y + 10}H{high:.0f}" stroke="black"/>'
        yield f'<text x="{high + 6:.0f}" y="{y + 15}">{line["ratio"]:.1f}</text>'
    yield f'<path d="M{LEFT + scale:.0f} 38V{bottom}" stroke="black" stroke-dasharray="3"/>'
    yield f'<text x="{LEFT + scale:.0f}" y="{bottom + 16}" text-anchor="middle">fastest of FastStream, Dramatiq and Celery</text>'
    yield "</svg>"


if __name__ == "__main__":
    print(*draw(map(json.loads, Path(sys.argv[1]).read_text(encoding="utf-8").splitlines())), sep="\n")
