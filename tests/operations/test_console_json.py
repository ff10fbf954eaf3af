"""The console searches the fields of JSON bodies that have no content type."""

import pytest

from jmsclient import Message
from jmsclient.operations.console.contents import ContentFormatter

ORDER = '{"id": 99, "euros": 17.50}'


@pytest.mark.parametrize("bodies", [True, False])
@pytest.mark.parametrize("body", [ORDER, ORDER.encode()])
def test_json_fields_are_searched_unless_bodies_are_hidden(body, bodies):
    formatter, message = ContentFormatter(bodies=bodies), Message(body)
    assert formatter.has_field(message, "id", "99") is formatter.has_field(message, "euros", "17.50") is bodies
    assert not formatter.has_field(message, "id", "9")


@pytest.mark.parametrize("body", [ORDER[:-1], b"\xff", "[" * 100_000, '["id"]'], ids=["cut", "binary", "deep", "list"])
def test_other_bodies_have_no_fields(body):
    assert not ContentFormatter(bodies=True).has_field(Message(body), "id", "99")


def test_hint_shows_the_body_instead_of_the_id_that_artemis_adds_for_a_java_client():
    message = Message('{"id": 17}', properties={"NATIVE_MESSAGE_ID": "ID:1"})
    assert ContentFormatter(bodies=True).hint(message) == '{"id": 17}'
