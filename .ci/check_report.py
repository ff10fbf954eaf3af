"""Checks the test reports of a CI run: every test ran, none was skipped, no process crashed, and few tests were flaky.

The arguments are a folder, and the step to check. The flaky tests of all steps count. The folder has these files for each step:

- `STEP.log` and `STEP.xml`: the output and the JUnit report of the first run.
- `STEP.again`: the JUnit report of the second run, if any test failed in the first. The Wine step leaves only this file.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

MAX_UNSTEADY = 3
"""The number of tests, over all steps, that may fail once and then pass. More of them suggest a race rather than a busy machine."""
ALLOWED_SKIP = ("python-3.15", "fakeredis needs lupa to run Lua, and no wheel was installed for this Python")
"""The only step that may skip tests, and the only reason."""


def read_cases(report: Path) -> list[ElementTree.Element]:
    return ElementTree.parse(report).findall(".//testcase")  # noqa: S314  # pytest wrote the report, so it is trusted


def name_of(case: ElementTree.Element) -> str:
    return f"{case.get('classname')}::{case.get('name')}"


def has_passed(case: ElementTree.Element) -> bool:
    return case.find("failure") is None and case.find("error") is None


def find_problems(folder: Path, step: str) -> Iterator[str]:
    for log in folder.glob(f"{step}.log"):
        for crash in re.findall(r"\[gw\d+\] node down: .*", log.read_text(encoding="utf-8", errors="replace")):
            yield f"{log.stem}: a test process crashed or hung: {crash}"
    for report in folder.glob(f"{step}.xml"):
        cases = read_cases(report)
        ran = len({name_of(case) for case in cases})
        output = report.with_suffix(".log").read_text(encoding="utf-8", errors="replace")
        expected = int(re.findall(r"^\d+ workers? \[(\d+) items?\]", output, re.MULTILINE)[0])
        if ran != expected:
            yield f"{report.stem}: {ran} of {expected} tests ran"
        if (again := report.with_suffix(".again")).exists():
            cases += read_cases(again)
        for case in cases:
            if (skipped := case.find("skipped")) is not None and (report.stem, skipped.get("message")) != ALLOWED_SKIP:
                yield f"{report.stem}: skipped {name_of(case)}: {skipped.get('message')}"


def main(folder: Path, step: str = "*") -> int:
    repeated = [(report.stem, case) for report in folder.glob("*.again") for case in read_cases(report)]
    unsteady = [f"{its_step}: {name_of(case)}" for its_step, case in repeated if has_passed(case)]
    for name in unsteady:
        print(f"unsteady, passed when it was run again: {name}", file=sys.stderr)
    problems = list(find_problems(folder, step))
    if len(unsteady) > MAX_UNSTEADY:
        problems.append(f"{len(unsteady)} tests were unsteady, and at most {MAX_UNSTEADY} may be")
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), *sys.argv[2:]))
