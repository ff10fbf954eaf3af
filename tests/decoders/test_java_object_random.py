"""`java_object` agrees with Java about random beans of all supported types."""

import json
import subprocess
from base64 import b64decode
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import pytest

from jmsclient import Message
from jmsclient.decoders import java_object

PARSERS = {
    **{kind.__name__: kind for kind in (str, int, float, Decimal, UUID)},
    **{kind.__name__: kind.fromisoformat for kind in (date, time, datetime)},
    "None": lambda text: None,
    "bool": json.loads,
    "bytes": bytes.fromhex,
    "timedelta": lambda text: timedelta(microseconds=int(text)),
}
SEED, COUNT = 1, 200


def check(value, kind, expected):
    if isinstance(expected, dict):
        assert (getattr(value, "java_class", "dict"), value.keys()) == (kind, expected.keys())
        for name in expected:
            check(value[name], *expected[name])
    elif kind == "list":
        assert type(value) is list
        for item, expected_item in zip(value, expected, strict=True):
            check(item, *expected_item)
    else:
        parsed = PARSERS[kind](expected)
        assert (type(value), str(value)) == (type(parsed), str(parsed))  # the text also shows offsets and trailing zeros


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.usefixtures("java")
def test_random_beans_have_the_values_that_java_reports():
    command = ["java", "-XX:TieredStopAtLevel=1", Path(__file__).with_name("RandomBeans.java"), str(SEED), str(COUNT)]
    lines = subprocess.check_output(command, text=True, timeout=120).splitlines()
    assert len(lines) == COUNT
    for data, expected in map(str.split, lines):
        check(java_object(Message(b64decode(data))), *json.loads(expected))
