"""The console indents and searches XML bodies as text."""

import pytest

from jmsclient import Message
from jmsclient.operations.console.contents import ContentFormatter

FORMATTER = ContentFormatter(bodies=True)


@pytest.mark.parametrize(
    ("body", "shown"),
    [
        ('<a x=">"><b>1</b>\r\n\t<c/><d> </d></a>', '<a x=">">\n  <b>1</b>\n  <c/>\n  <d> </d>\n</a>'),
        ("<a><!-- <x> --><b><![CDATA[<y><z>]]></b></a>", "<a>\n  <!-- <x> -->\n  <b><![CDATA[<y><z>]]></b>\n</a>"),
        (b'<?xml version="1.0" encoding="latin1"?><a>\xe9&e;</a>', '<?xml version="1.0" encoding="latin1"?>\n<a>é&e;</a>'),
        ("<a><b>cut</", "<a>\n  <b>cut</"),
        ("not <a><b/></a>", "not <a><b/></a>"),
    ],
)
def test_xml_is_indented_without_being_parsed(body, shown):
    assert FORMATTER.details(Message(body))["body"] == shown


@pytest.mark.parametrize("bodies", [True, False])
def test_xml_is_searched_unless_bodies_are_hidden(bodies):
    formatter, message = ContentFormatter(bodies=bodies), Message('<p:Pay Ccy="EUR"><p:IBAN>DE02</p:IBAN></p:Pay>')
    assert formatter.has_word(message, "DE02") is formatter.has_field(message, "iban", "DE02") is bodies
    assert formatter.has_field(message, "Ccy", "EUR") is bodies
    assert not formatter.has_word(message, "DE0")
    assert not formatter.has_field(message, "Pay", "DE02")
