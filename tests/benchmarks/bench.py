"""`make bench`: measures performance as ratios to baselines that are measured in the same run.

Each ratio is the median of interleaved pairs (bench_pairs.py). The program prints a table and writes `bench.jsonl`, with one line
per ratio: its name, value, target, direction and raw measurements. docs/explanation/performance.md explains the output.
"""

from __future__ import annotations

import argparse
import json
import logging
from pathlib import Path
from typing import Any

import bench_aio
import bench_amqp
import bench_artemis
import bench_artemis_untargeted
import bench_backlog
import bench_compact
import bench_console
import bench_durable
import bench_embedded
import bench_frameworks
import bench_jvm
import bench_outbox
import bench_selector
import bench_sql
import bench_testing
import bench_trigger
import bench_waiting
import bench_workers
from bench_pairs import PAIRS, QUICK, BenchmarkSkipped, Ratio, Size, measure
from rich.console import Console
from rich.table import Table

RATIOS = (
    *bench_embedded.RATIOS,
    *bench_durable.RATIOS,
    *bench_selector.RATIOS,
    *bench_trigger.RATIOS,
    *bench_waiting.RATIOS,
    *bench_compact.RATIOS,
    *bench_backlog.RATIOS,
    *bench_testing.RATIOS,
    *bench_workers.RATIOS,
    *bench_sql.RATIOS,
    *bench_outbox.RATIOS,
    *bench_frameworks.RATIOS,
    *bench_console.RATIOS,
    *bench_amqp.RATIOS,
    *bench_artemis.RATIOS,
    *bench_aio.RATIOS,
    *bench_artemis_untargeted.RATIOS,
    *bench_jvm.RATIOS,
)


def table(lines: list[dict[str, Any]]) -> Table:
    """Format the results as a table."""
    result_table = Table(title="medians of interleaved pairs")
    result_table.add_column("ratio", min_width=56)
    for heading in ("median", "low", "high", "target", ""):
        result_table.add_column(heading, justify="right")
    for line in lines:
        target, sign = line["target"], "≥" if line["better"] == "higher" else "≤"
        result_table.add_row(
            line["name"],
            f"{line['ratio']:.2f}",
            f"{line['low']:.2f}",
            f"{line['high']:.2f}",
            "" if target is None else f"{sign} {target:g}",
            "" if target is None else "reached" if line["passed"] else "missed",
        )
    return result_table


def select_ratios(only: list[str], without: list[str]) -> list[Ratio]:
    """Return the ratios whose name contains a string from `only` and none from `without`. An empty `only` matches all names."""
    wanted = [ratio for ratio in RATIOS if not only or any(word in ratio.name for word in only)]
    return [ratio for ratio in wanted if not any(word in ratio.name for word in without)]


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description="Print ratios and write them to bench.jsonl.")
    parser.add_argument("--only", action="append", default=[], metavar="WORDS", help="ratios with this in their name; repeatable")
    parser.add_argument("--without", action="append", default=[], metavar="WORDS", help="none with this in its name; repeatable")
    parser.add_argument("--pairs", type=int, default=PAIRS, help="interleaved pairs a ratio; slow ratios take fewer")
    parser.add_argument("--messages", type=int, help="messages a measurement")
    parser.add_argument("--quick", action="store_true", help="one small pair each, to see that it runs")
    parser.add_argument("--output", type=Path, default=Path("bench.jsonl"))
    options = parser.parse_args(arguments)
    ratios = select_ratios(options.only, options.without)
    if not ratios:
        parser.error(f"no ratio has {' or '.join(options.only)} in its name")
    size = QUICK if options.quick else Size() if options.messages is None else Size(messages=options.messages)
    # Closing a consumer would log the ids of thousands of discarded messages.
    logging.getLogger("jmsclient").setLevel(logging.ERROR)
    progress = Console(stderr=True, width=120)
    lines = []
    for ratio in ratios:
        progress.print(ratio.name, style="dim")
        try:
            lines.append(measure(ratio, size, 1 if options.quick else options.pairs))
        except BenchmarkSkipped as reason:
            progress.print(f"left out: {ratio.name}: {reason}")
        options.output.write_text("".join(json.dumps(line) + "\n" for line in lines), encoding="utf-8")
    Console(width=120).print(table(lines))
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
