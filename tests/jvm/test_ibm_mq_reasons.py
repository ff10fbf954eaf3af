"""Which of IBM MQ's size errors leave the message on its queue, and which errors refuse an id, without Java."""

from types import SimpleNamespace

import pytest

from jmsclient.errors import MessageFormatError, MessageTooLargeError
from jmsclient_jvm.errors import standard_error
from jmsclient_jvm.profiles.ibm_mq_reasons import is_get_refused_for_size


@pytest.mark.parametrize(
    ("reason", "text", "expected"),
    [
        (2010, "JMSWMQ2002: the get failed", True),
        (2010, "JMSWMQ1079: the put on the backout queue failed", False),
        (2010, "JMSWMQ2002: the get failed; JMSWMQ2007: a put failed", False),
        (2030, "JMSWMQ2002: the get failed", False),
    ],
)
def test_only_a_failed_get_above_the_channel_limit_counts_as_refused(reason, text, expected):
    assert is_get_refused_for_size(MessageTooLargeError(f"IBM MQ reason {reason} (NAME): advice. {text}")) is expected


@pytest.mark.parametrize(
    ("text", "is_refusal"), [("JMSCMQ1044: no hex", True), ("JMSCMQ1000: unparsable, caused by JMSCMQ1044", False)]
)
def test_malformed_id_is_a_refusal_only_for_a_send(text, is_refusal):
    exception = SimpleNamespace(getCause=lambda: None)
    assert isinstance(standard_error(exception, text), MessageFormatError) is is_refusal
