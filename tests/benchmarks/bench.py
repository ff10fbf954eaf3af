"""`make bench`: measures performance as ratios to baselines that are measured in the same run.

Each ratio is the median of interleaved pairs (bench_pairs.py). The program prints and saves each row as it ends, and then a table.
`bench.jsonl` has one line per ratio: its name, value, target, direction and raw measurements. With `--resume`, the ratios in that
file are not measured again. docs/explanation/performance.md explains the output.
"""

from __future__ import annotations

import argparse
import json
import logging
from functools import partial
from pathlib import Path
from typing import Any

import bench_aio
import bench_amqp
import bench_artemis
import bench_artemis_untargeted
import bench_backlog
import bench_bulk
import bench_burst
import bench_compact
import bench_console
import bench_distant_sql
import bench_durable
import bench_embedded
import bench_frameworks
import bench_inbox
import bench_jvm
import bench_outbox
import bench_parked
import bench_reruns
import bench_selector
import bench_sends
import bench_spring
import bench_sql
import bench_steps
import bench_testing
import bench_tools
import bench_trigger
import bench_waiting
import bench_workers
from bench_against import CommitError, against
from bench_pairs import PAIRS, QUICK, BenchmarkSkipped, Ratio, Size, measure
from rich.console import Console
from rich.markup import escape
from rich.table import Table

MODULES = (
    bench_embedded,
    bench_durable,
    bench_selector,
    bench_trigger,
    bench_waiting,
    bench_compact,
    bench_backlog,
    bench_testing,
    bench_workers,
    bench_sql,
    bench_distant_sql,
    bench_steps,
    bench_outbox,
    bench_sends,
    bench_bulk,
    bench_frameworks,
    bench_inbox,
    bench_console,
    bench_parked,
    bench_reruns,
    bench_tools,
    bench_amqp,
    bench_artemis,
    bench_aio,
    bench_artemis_untargeted,
    bench_jvm,
    bench_burst,
    bench_spring,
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


def comparison_table(lines: list[dict[str, Any]], commit: str) -> Table:
    """Format the results of `--against` as a table."""
    result_table = Table(title=f"this tree to {escape(commit)}, medians of interleaved pairs")
    result_table.add_column("our side of the ratio", min_width=44)
    for heading in ("unit", "median", "low", "high", "better"):
        result_table.add_column(heading, justify="right")
    for line in lines:
        figures = (f"{line[key]:.2f}" for key in ("ratio", "low", "high"))
        result_table.add_row(line["name"], line["unit"], *figures, line["better"])
    return result_table


def select_ratios(only: list[str], without: list[str]) -> list[tuple[str, Ratio]]:
    """Return the ratios whose name contains a string from `only` and none from `without`, each with the name of its module.

    An empty `only` matches all names.
    """
    return [
        (module.__name__, ratio)
        for module in MODULES
        for ratio in module.RATIOS
        if (not only or any(word in ratio.name for word in only)) and not any(word in ratio.name for word in without)
    ]


def measure_all(
    ratios: list[Ratio], size: Size, pairs: int | None, output: Path, saved: list[dict[str, Any]]
) -> list[dict[str, Any]]:
    """Return the lines of the ratios, and measure those that are not `saved`. Each is printed and added to `output` as it ends."""
    progress = Console(stderr=True, width=120, markup=False)
    lines = {line["name"]: line for line in saved}
    with output.open("w", encoding="utf-8", buffering=1) as file:
        file.writelines(json.dumps(line) + "\n" for line in saved)
        for ratio in ratios:
            if ratio.name in lines:
                continue
            progress.print(ratio.name, style="dim")
            try:
                line = lines[ratio.name] = measure(ratio, size, pairs)
            except BenchmarkSkipped as reason:
                progress.print(f"left out: {ratio.name}: {reason}")
            else:
                file.write(json.dumps(line) + "\n")
                print(f"{line['ratio']:8.2f} ({line['low']:.2f} to {line['high']:.2f})  {ratio.name}", flush=True)
    return [lines[ratio.name] for ratio in ratios if ratio.name in lines]


def saved_lines(output: Path) -> list[dict[str, Any]]:
    """Return the lines of an earlier run, except one that an interruption has cut short."""
    text = output.read_text(encoding="utf-8") if output.exists() else ""
    return [json.loads(line) for line in text.splitlines(keepends=True) if line.endswith("\n")]


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description="Print ratios and write them to bench.jsonl.")
    parser.add_argument("--only", action="append", default=[], metavar="WORDS", help="ratios with this in their name; repeatable")
    parser.add_argument("--without", action="append", default=[], metavar="WORDS", help="none with this in its name; repeatable")
    parser.add_argument("--pairs", type=int, help=f"interleaved pairs per ratio; default: {PAIRS}, or fewer for slow ratios")
    parser.add_argument("--messages", type=int, help="messages a measurement")
    parser.add_argument("--quick", action="store_true", help="one small pair each, to see that it runs")
    parser.add_argument("--against", metavar="COMMIT", help="compare this tree with a commit instead of with the baselines")
    parser.add_argument("--resume", action="store_true", help="keep the ratios that the output has, and measure the others")
    parser.add_argument("--output", type=Path, default=Path("bench.jsonl"))
    options = parser.parse_args(arguments)
    selected = select_ratios(options.only, options.without)
    if options.pairs is not None and options.pairs < 1:
        parser.error("--pairs must be at least 1")
    if not selected:
        parser.error(f"no ratio has {' or '.join(options.only)} in its name")
    size = QUICK if options.quick else Size() if options.messages is None else Size(messages=options.messages)
    saved = saved_lines(options.output) if options.resume else []
    if any((line["messages"], line.get("against")) != (size.messages, options.against) for line in saved):
        parser.error(f"--resume: {options.output} is from a run with another size or --against; repeat that run's options")
    # Closing a consumer would log the ids of thousands of discarded messages.
    logging.getLogger("jmsclient").setLevel(logging.ERROR)
    run = partial(measure_all, size=size, pairs=1 if options.quick else options.pairs, output=options.output, saved=saved)
    if options.against is None:
        results = table(run([ratio for _, ratio in selected]))
    else:
        try:
            with against(options.against) as compare:
                results = comparison_table(run([compare(module, ratio) for module, ratio in selected]), options.against)
        except CommitError as error:
            parser.error(f"--against: {error}")
    Console(width=120).print(results)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
