"""Which texts of `mqclient.ini` give IBM's client a connect timeout, without Java."""

import pytest

from jmsclient_jvm.profiles.ibm_mq_timeout import has_connect_timeout


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("CHANNELS:\n  DefRecon=NO\nTCP:\n  KeepAlive=YES\n  Connect_Timeout=0\n", True),
        ("tcp: # network\r\nconnect_timeout = 5 # seconds\r\n", True),
        ("TCP:\n  # Connect_Timeout=5\n", False),
        ("CHANNELS:\n  Connect_Timeout=5\n", False),
        ("TCP:\n  KeepAlive=YES\nTCP:\n  Connect_Timeout=5\n", False),
        ('TCP:\n  Connect_Timeout="5"\n', False),
        ("", False),
    ],
)
def test_only_a_number_in_the_first_tcp_stanza_is_a_timeout(text, expected):
    assert has_connect_timeout(text) is expected
