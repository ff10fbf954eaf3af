"""Parsing of `failover:(url,url)?parameters` and of the reconnect parameters."""

from __future__ import annotations

import traceback

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.transport.failover import ReconnectPolicy, split_failover
from jmsclient.transport.registry import parse_failover_urls

SECRET = "p%40s%3As%2Fw%23r%25d%2B%20x%2541"


def test_failover_url_parses_two_endpoints_and_hides_passwords() -> None:
    url = f"failover:(amqp://us%3Aer:{SECRET}@[::1]:5672,amqps://us%3Aer:{SECRET}@two/topic://t)?max_reconnect_attempts=3"
    urls = parse_failover_urls(url, client_id="me")
    first, second = urls.endpoints
    assert (first.username, first.password) == (second.username, second.password) == ("us:er", "p@s:s/w#r%d+ x%41")
    assert first.address == "//[::1]:5672"
    assert second.address == "//two/topic://t"
    assert urls.client_id == second.client_id == "me"
    assert str(urls) == "failover:(amqp://[::1]:5672,amqps://two/topic://t)"
    for text in (str(urls), repr(urls)):
        assert SECRET not in text
        assert "p@s:s" not in text
    assert urls.policy == ReconnectPolicy(attempts=3)


@pytest.mark.parametrize(
    ("url", "policy"),
    [
        ("amqp://h", ReconnectPolicy()),
        ("amqp://h?reconnect=no", None),
        ("amqp://h?max_reconnect_attempts=7&idle_timeout=9", ReconnectPolicy(attempts=7)),
        ("amqp://h?reconnect=no&max_reconnect_attempts=7", None),
        ("embedded:", None),
        ("embedded:shop?store=F&attach=yes", None),
        ("embedded:shop?store=F&attach=yes&reconnect=yes", ReconnectPolicy()),
        ("FAILOVER:(embedded:shop)", ReconnectPolicy()),
        ("failover:(amqp://h)?reconnect=no", None),
        ("failover://(amqp://h, amqp://i)?initial_reconnect_delay=9", ReconnectPolicy(initial_delay=9.0, max_delay=9.0)),
    ],
)
def test_url_parameters_set_reconnect_policy(url: str, policy: ReconnectPolicy | None) -> None:
    urls = parse_failover_urls(url)
    assert urls.policy == policy
    for endpoint in urls.endpoints:
        assert not {"reconnect", "max_reconnect_attempts", "initial_reconnect_delay"} & set(endpoint.parameters)


@pytest.mark.parametrize(
    ("url", "error_text"),
    [
        ("failover:amqp://u:hush@a", "failover:\\("),
        ("failover:(amqp://u:hush@a", "failover:\\("),
        ("failover:(amqp://u:hush@a)x", "failover:\\("),
        ("failover:()", "empty entry"),
        ("failover:(amqp://u:hush@a,)", "empty entry"),
        ("failover:(failover:(amqp://u:hush@a))", "cannot be nested"),
        ("failover:(amqp://u:hush@a)?idle_timeout=3", "idle_timeout"),
        ("failover:(amqp://u:hush@a)?initialReconnectDelay=100", "in seconds, so write initial_reconnect_delay=0.1$"),
        ("failover:(amqp://u:hush@a)?failover.maxReconnectDelay=30000", "write max_reconnect_delay=30$"),
        ("failover:(amqp://u:hush@a)?maxReconnectDelay=hush", "randomize; its delays are in seconds"),
        ("failover:(amqp://u:hush@a?reconnect=no)", "after the last bracket"),
        ("failover:(amqp://u:hu@sh@a)", "percent-encode"),
        ("amqp://u:hush@a?reconnect=maybe", "yes or no"),
        ("amqp://u:hush@a?max_reconnect_attempts=0", "whole number"),
        ("amqp://u:hush@a?max_reconnect_attempts=1.5", "whole number"),
        ("amqp://u:hush@a?max_reconnect_delay=soon", "seconds"),
        ("amqp://u:hush@a?initial_reconnect_delay=-1", "seconds"),
        ("amqp://u:hush@a?initial_reconnect_delay=nan", "seconds"),
    ],
)
def test_invalid_failover_url_is_refused_without_revealing_password(url: str, error_text: str) -> None:
    with pytest.raises(ConfigurationError, match=error_text) as raised:
        parse_failover_urls(url)
    assert "hush" not in "".join(traceback.format_exception(raised.value))


def test_split_failover_returns_urls_and_query() -> None:
    assert split_failover("failover:(a:,b:)?x=1") == (["a:", "b:"], "x=1")


def test_delays_double_up_to_maximum_with_jitter() -> None:
    policy = ReconnectPolicy(attempts=6, initial_delay=1.0, max_delay=10.0)
    assert list(policy.delays(lambda: 1.0)) == [1.0, 2.0, 4.0, 8.0, 10.0, 10.0]
    assert list(policy.delays(lambda: 0.0)) == [0.5, 1.0, 2.0, 4.0, 5.0, 5.0]


def test_default_policy_retries_for_up_to_an_hour() -> None:
    """One hour is the outage that the history's retention is designed to cover (TR-54)."""
    assert 1700 < sum(ReconnectPolicy().delays(lambda: 0.0)) < sum(ReconnectPolicy().delays(lambda: 1.0)) < 3700
