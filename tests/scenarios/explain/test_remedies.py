"""Every mark of `jmsclient explain` has a remedy, and a worker that is given the printed values starts without that mark."""

from __future__ import annotations

from ast import literal_eval
from dataclasses import replace
from unittest.mock import patch

import pytest

from jmsclient import Worker
from jmsclient.cli.config_checks import check_start
from jmsclient.cli.explanation.advice import advice_for
from jmsclient.cli.explanation.fates import Subject
from jmsclient.cli.explanation.lines import line_of
from jmsclient.cli.explanation.situations import SITUATIONS
from jmsclient.options import DefaultReadAhead
from tests.scenarios.explain.configurations import USUAL, configurations, describe
from tests.scenarios.explain.rig import Rig

CONFIGURATIONS = [USUAL, USUAL | {"history": None}, *configurations()]
QUICK_CONFIGURATIONS = 6


def subject_with(rig, values):
    """Declare the rig's trigger anew, with the values as a user would copy them from the output."""
    declare = Worker.trigger

    def declare_with_values(worker, destination, **settings):
        for name, _, text in (value.partition("=") for value in values):
            if name == "readAheadAllowed":
                destination = f"{destination.scheme}:///{destination.name}?{name}={text}"
            elif hasattr(settings["options"], name):
                settings["options"] = replace(settings["options"], **{name: literal_eval(text)})
            else:
                settings[name] = literal_eval(text.replace("SECONDS", "7").replace("HOST", "127.0.0.1:1"))
        return declare(worker, destination, **settings)

    form = {"form": "serial"} if "batch=1" in values else {}  # the handler then takes one message
    with patch.object(Worker, "trigger", declare_with_values), patch.dict(rig.configuration, form):
        [declaration] = check_start(rig.create_worker())
    return Subject(declaration, rig.configuration["grace"], DefaultReadAhead.UNKNOWN)


@pytest.mark.parametrize(
    "number",
    [pytest.param(number, marks=[pytest.mark.slow] * (number >= QUICK_CONFIGURATIONS)) for number in range(len(CONFIGURATIONS))],
)
@pytest.mark.slow_except(2)
def test_each_remedy_removes_its_mark(number, tmp_path):
    configuration = CONFIGURATIONS[number]
    with Rig(configuration, tmp_path).opened() as rig:
        subject = subject_with(rig, ())
        for situation in SITUATIONS:
            line = line_of(subject, situation)
            assert {remedy.mark for remedy in line.remedies} == set(line.marks), (describe(configuration), line)
            for remedy in line.remedies:
                changed = subject_with(rig, remedy.values)
                remaining = [risk for risk in situation.risks(changed) if risk.mark is remedy.mark]
                advice = {advice_for(changed, situation.name, risk) for risk in remaining}
                assert advice == set(remedy.advice), (describe(configuration), line.title, remedy)
