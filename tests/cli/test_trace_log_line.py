"""`jmsclient trace` finds the message that a handler's log line names, with only the history."""

import json
import re

import pytest

from tests.support.cli import json_lines

pytestmark = pytest.mark.rule("TR-74")
APP = """
import logging, jmsclient
worker = jmsclient.Worker("embedded:")
connection = jmsclient.connect("embedded:")
for queue in ("orders", "payments"):
    connection.send(queue, jmsclient.Message({{"id": {key!r}}}, properties={properties!r}))

@worker.{declaration}
def book() -> None:
    logging.info("booked")
    worker.request_stop()
"""
BY_BODY = 'trigger("orders", id_from="body.id")'
CASES = {
    "message id": ('trigger("orders")', "", {}, False),
    "uuid": ('trigger("orders")', "", {"uuid": "u1"}, True),
    "key": (BY_BODY, "e1", {}, True),
    "long key": (BY_BODY, "é" * 300, {}, True),
    "control characters": (BY_BODY, "a\n" * 90 + "\x1b", {}, True),
    "join set": ('join(["orders", "payments"], "and", "order")', "", {"order": "17"}, False),
}


@pytest.mark.parametrize(("case", "form"), [*((case, "text") for case in CASES), ("message id", "json"), ("key", "json")])
@pytest.mark.slow_except(2)
def test_trace_finds_the_key_or_else_the_message_id(jmsclient, case, form):
    declaration, key, properties, has_key = CASES[case]
    jmsclient.write("app.py", APP.format(declaration=declaration, key=key, properties=properties))
    history = ("--history", "sqlite:history.db")
    [line] = [
        line for line in jmsclient("run", "app:worker", "--log-format", form, *history).stderr.split("\n") if "booked" in line
    ]
    if form == "json":
        fields = json.loads(line)
    else:
        fields = re.search(r", message (?P<message_id>\S+)(, key (?P<key>\S+))?, attempt 1\]$", line).groupdict()
    assert bool(fields.get("key")) is has_key
    traced = jmsclient("trace", fields.get("key") or fields["message_id"], *history, "--format", "json")
    assert [step["what"] for step in json_lines(traced.stdout)][-1:] == ["is completed"], traced.stderr
