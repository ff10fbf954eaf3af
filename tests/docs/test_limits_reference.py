"""The limits page states the values that the code uses."""

import re
from pkgutil import resolve_name

import pytest

from tests.support.docs import ROOT

CONSTANTS = {
    "Id in the history": "jmsclient.history.ids:MAX_ID_BYTES",
    "Selector length": "jmsclient.selector.compiled:MAX_LENGTH",
    "Selector nesting": "jmsclient.selector.building:MAX_DEPTH",
    "Steps of a message": "jmsclient.history.steps:MAX_STEPS",
    "Result of a step": "jmsclient.history.steps:MAX_RESULT_BYTES",
    "Name of a step": "jmsclient.trigger.steps.step_request:MAX_NAME_LENGTH",
    "XML nesting": "jmsclient.message.xml_limits:MAX_DEPTH",
    "XML elements and attributes": "jmsclient.message.xml_limits:MAX_NODES",
    "Attributes of one element": "jmsclient.message.xml_limits:MAX_ATTRIBUTES",
    "Body from stdin, or a line of `send --lines`": "jmsclient.cli.send_lines:MAX_BODY_BYTES",
    "Input of `send --lines` or `--saved`": "jmsclient.cli.send_lines:MAX_FILE_BYTES",
    "Expansion of entities and default attributes": "jmsclient.message.xml_limits:MAX_EXPANSION",
    "Serialized Java object": "jmsclient.decoders.java_stream:MAX_STREAM_BYTES",
    "Java object nesting": "jmsclient.decoders.java_values:MAX_DEPTH",
    "Values in a Java object": "jmsclient.decoders.java_values:MAX_VALUES",
    "Zero-width array elements": "jmsclient_amqp.primitives:MAX_EMPTY_ELEMENTS",
    "Duplicate or colliding map keys": "jmsclient_amqp.primitives:MAX_KEY_COLLISIONS",
    "Redeliveries": "jmsclient_embedded.settings:REDELIVERY_LIMIT",
    "Attached processes": "jmsclient_embedded.attach.server:MAX_CLIENTS",
    "Send from an attached process": "jmsclient_embedded.attach.frames:FRAME_LIMIT",
    "Console request": "jmsclient.web.console:MAX_REQUEST_SIZE",
    "HTTP connections": "jmsclient.web.server:MAX_CONNECTIONS",
    "Log message": "jmsclient.events:MAX_LINE_LENGTH",
}


@pytest.mark.parametrize(("row", "constant"), CONSTANTS.items())
def test_documented_limit_matches_its_constant(row, constant):
    page = (ROOT / "docs/reference/limits.md").read_text(encoding="utf-8")
    number, unit = re.search(rf"\| {row} \| ([\d,]+)( [KM]iB)?", page).groups()
    assert int(number.replace(",", "")) * {None: 1, " KiB": 2**10, " MiB": 2**20}[unit] == resolve_name(constant)
