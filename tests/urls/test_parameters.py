"""Every URL parameter accepts the same spellings of booleans, numbers and keywords."""

import traceback
from unittest.mock import patch

import pytest

from jmsclient import ConfigurationError
from jmsclient.destination import ReadAheadAllowed, parse_destination
from jmsclient.options import DefaultReadAhead
from jmsclient.transport.registry import parse_failover_urls, parse_url
from jmsclient.urls.parameters import parse_integer
from jmsclient_amqp.connection.settings import parse_endpoint
from jmsclient_embedded.parameters import parse_parameters
from jmsclient_embedded.pauses import PauseKind
from jmsclient_jvm.settings import parse_settings


def amqp(query):
    return parse_endpoint(parse_url(f"amqps://host?{query}"))


def embedded(query):
    return parse_parameters(parse_url(f"embedded:?store=shop.db&{query}").parameters)


def jvm(query):
    return parse_settings(parse_url(f"jvm://?factory=Factory&classpath=,&{query}").parameters)


def ibm_mq(query):
    from jmsclient_jvm.profiles import profile_for_scheme  # needs JPype, which the quick tests do not install

    return profile_for_scheme("ibmmq").parameters(parse_url(f"ibmmq://host?channel=C&{query}"))


def reconnect_policy(query):
    return parse_failover_urls(f"amqp://host?{query}").policy


def is_shuffled(query):
    with patch("jmsclient.transport.registry.random") as random:
        parse_failover_urls(f"failover:(amqp://a,amqp://b)?{query}")
    return random.shuffle.called


def destination(query):
    return parse_destination(f"orders?{query}")


def attributes(parse, *names):
    return {name: lambda query, name=name: getattr(parse(query), name) for name in names}


def template(query):
    return embedded(query).defaults


BOOLEANS = {
    **attributes(amqp, "verify", "insecure_plain", "announced_backups", "check_addresses"),
    **attributes(embedded, "attach", "private"),
    **{f"{kind.value}_paused": lambda query, kind=kind: embedded(query).startup[kind] for kind in PauseKind},
    **attributes(template, *(f"{kind.value}_paused_at_startup" for kind in PauseKind)),
    "default_read_ahead": lambda query: {DefaultReadAhead.YES: True, DefaultReadAhead.NO: False}[
        template(query).default_read_ahead
    ],
    **attributes(jvm, "transactions"),
    "tls": lambda query: "set.SSLCipherSuite" in ibm_mq(query),
    "reconnect": lambda query: reconnect_policy(query) is not None,
    "randomize": is_shuffled,
    **attributes(destination, "jndi"),
    "readAheadAllowed": lambda query: {ReadAheadAllowed.YES: True, ReadAheadAllowed.NO: False}[
        destination(query).read_ahead_allowed
    ],
}
BOOLEAN_NAMES = [pytest.param(name, marks=pytest.mark.slow) if name == "tls" else name for name in BOOLEANS]
SPELLINGS = {True: ("yes", "true", "1"), False: ("no", "false", "0")}
NUMBERS = {
    **attributes(amqp, "idle_timeout", "drain_timeout"),
    "max_frame_bytes": lambda query: amqp(query).max_frame,
    "expiration_scan": lambda query: embedded(query).scan_interval,
    **attributes(template, "redelivery_limit", "redelivery_delay", "messages_maximum"),
    **attributes(jvm, "sessions", "poll_interval"),
    "max_reconnect_attempts": lambda query: reconnect_policy(query).attempts,
    "max_reconnect_delay": lambda query: reconnect_policy(query).max_delay,
    **attributes(destination, "offset"),
}


@pytest.mark.parametrize("name", BOOLEAN_NAMES)
def test_boolean_parameter_accepts_every_spelling(name):
    for expected, words in SPELLINGS.items():
        for word in words:
            for text in (word, word.upper(), word.title(), f"%20{word}%20"):
                assert BOOLEANS[name](f"{name}={text}") is expected, text


@pytest.mark.parametrize("name", BOOLEAN_NAMES)
@pytest.mark.parametrize("text", ["maybe", "", "2", "y"])
def test_boolean_parameter_refuses_other_text(name, text):
    with pytest.raises(ConfigurationError, match=name):
        BOOLEANS[name](f"{name}={text}")


@pytest.mark.parametrize("name", NUMBERS)
def test_numeric_parameter_accepts_every_spelling(name):
    for text in ("1000", "1000.0", "1e3", "1_000", "+1000", "%201000"):
        assert NUMBERS[name](f"{name}={text}") == 1000, text


@pytest.mark.parametrize("name", NUMBERS)
@pytest.mark.parametrize("text", ["soon", "", "nan", "5s"])
def test_numeric_parameter_refuses_other_text(name, text):
    with pytest.raises(ConfigurationError, match=name):
        NUMBERS[name](f"{name}={text}")


def test_integer_parameter_is_parsed_exactly_and_rejects_fractions():
    assert parse_integer(str(2**63 - 1)) == 2**63 - 1
    assert [parse_integer(text) for text in ("1.5", "inf", "1e400")] == [None] * 3


def test_fractional_amqp_frame_size_is_truncated():
    assert amqp("max_frame_bytes=1000.9").max_frame == 1000


def test_keywords_ignore_case():
    assert amqp("declare=Classic").declare == "classic"
    assert amqp("declare=false").declare == "no"
    assert not jvm("profile=NONE").detects_profile
    assert template("expiration_policy=LOG").expiration_policy == "log"
    assert template("delivery_mode_override=Persistent").delivery_mode_override == "persistent"
    assert embedded("consumption_paused=Default") == embedded("consumption_paused=default")
    assert destination("offset=FIRST").offset == "first"


def test_destination_name_parameter_keeps_its_case():
    assert template("error_destination=Errors").error_destination == "Errors"


@pytest.mark.parametrize(
    ("parse", "name"),
    [
        (jvm, "transactions"),
        (jvm, "check_addresses"),
        (jvm, "sessions"),
        (jvm, "poll_interval"),
        (jvm, "profile"),
        pytest.param(ibm_mq, "tls", marks=pytest.mark.slow),
        (is_shuffled, "randomize"),
    ],
)
def test_value_that_may_be_a_secret_stays_out_of_the_error(parse, name):
    secret = "hush"
    with pytest.raises(ConfigurationError, match=f"{name}: expected") as raised:
        parse(f"{name}={secret}")
    assert secret not in "".join(traceback.format_exception(raised.value))
