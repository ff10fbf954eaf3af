"""Prints the time of each stage of a CI run, and the slowest test files.

The argument is the run's folder of reports. Its `stages.tsv` has the starting second and the name of each stage, and a last line
for the end of the run.
"""

from __future__ import annotations

import sys
from collections import Counter
from itertools import pairwise
from pathlib import Path
from xml.etree import ElementTree

SLOWEST_FILES = 10


def seconds_by_file(report: Path) -> Counter[str]:
    """Add up the times in a JUnit report, including the time that fixtures took."""
    seconds: Counter[str] = Counter()
    for case in ElementTree.parse(report).iter("testcase"):  # noqa: S314  # pytest wrote the report, so it is trusted
        module = case.get("classname", "").partition(".Test")[0]
        seconds[module.replace(".", "/") + ".py"] += float(case.get("time", 0))
    return seconds


def print_row(seconds: float, name: str) -> None:
    minutes, rest = divmod(round(seconds), 60)
    print(f"{minutes:4}:{rest:02}  {name}")


def main(folder: Path) -> None:
    for report in sorted(folder.glob("*.xml")):
        print(f"The slowest files of {report.name}:")
        for file, seconds in seconds_by_file(report).most_common(SLOWEST_FILES):
            print_row(seconds, file)
    print("The stages:")
    stages = [line.split("\t") for line in (folder / "stages.tsv").read_text(encoding="utf-8").splitlines()]
    for (start, name), (end, _) in pairwise(stages):
        print_row(int(end) - int(start), name)
    print_row(int(stages[-1][0]), f"in total; the reports are in {folder}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
