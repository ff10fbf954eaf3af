"""Which of IBM MQ's size errors leave the message on its queue, without Java."""

import pytest

from jmsclient.errors import MessageTooLargeError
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
