"""URL parsing and backend lookup. No error or repr reveals a secret."""

from __future__ import annotations

import traceback
from importlib.metadata import EntryPoint
from typing import Any

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.transport import registry
from jmsclient.transport.registry import find_backend, parse_url, register, unregister

PASSWORD = "p@s:s/w#r%d+ x%41"
ENCODED = "p%40s%3As%2Fw%23r%25d%2B%20x%2541"


@pytest.mark.parametrize("scheme", ["amqp", "amqps", "stomp", "stomp+ssl", "redis", "rediss"])
def test_user_and_password_are_decoded_once(scheme: str) -> None:
    endpoint = parse_url(f"{scheme}://us%3Aer:{ENCODED}@broker:5672/vhost?x=1")
    assert (endpoint.username, endpoint.password) == ("us:er", PASSWORD)
    assert endpoint.address == "//broker:5672/vhost"
    assert endpoint.parameters == {"x": "1"}
    for text in (str(endpoint), repr(endpoint)):
        assert PASSWORD not in text
        assert ENCODED not in text
        assert "broker" in text
    assert "us:er" in repr(endpoint)


@pytest.mark.parametrize(
    "secret", [PASSWORD, "hu/sh", "hu@sh", "hu?sh", "hu#sh", "hu sh", "hu%sh", "hu%FFsh", "a@b/c", "a?b=c", "[hush"], ids=repr
)
@pytest.mark.parametrize("user", ["user", "us:er"])
def test_unencoded_password_is_refused_without_being_revealed(user: str, secret: str) -> None:
    with pytest.raises(ConfigurationError, match="percent-encode") as caught:
        parse_url(f"amqp://{user}:{secret}@broker:5672")
    assert secret not in "".join(traceback.format_exception(caught.value))


def test_wrong_parameter_does_not_show_its_value() -> None:
    with pytest.raises(ConfigurationError) as caught:
        parse_url("embedded:?store=x&hush")
    assert "hush" not in "".join(str(error) for error in (caught.value, caught.value.__cause__, caught.value.__context__))
    assert "hush" not in repr(parse_url("amqps://h?keyPassword=hush"))


def test_password_may_contain_a_colon() -> None:
    assert parse_url("redis://:a:b+c@h").password == "a:b+c"
    assert parse_url("redis://:a:b+c@h").username is None


def test_arguments_override_url_credentials() -> None:
    endpoint = parse_url("amqp://a:b@h", username="u", password="p", client_id="c")
    assert (endpoint.username, endpoint.password, endpoint.client_id) == ("u", "p", "c")


@pytest.mark.parametrize(
    ("url", "scheme", "address", "parameters"),
    [
        ("embedded:", "embedded", "", {}),
        ("embedded:shop", "embedded", "shop", {}),
        (" Embedded:shop ", "embedded", "shop", {}),
        ("embedded:?store=shop.db", "embedded", "", {"store": "shop.db"}),
        ("embedded:shop?store=/tmp/a%20b+c@d.db", "embedded", "shop", {"store": "/tmp/a b+c@d.db"}),
        ("amqp://[::1]:5672", "amqp", "//[::1]:5672", {}),
        ("amqp://h:5672/topic://t", "amqp", "//h:5672/topic://t", {}),
        ("stomp+ssl://h?a=&b=1%3D2", "stomp+ssl", "//h", {"a": "", "b": "1=2"}),
    ],
)
def test_url_is_split_into_scheme_address_and_parameters(url: str, scheme: str, address: str, parameters: dict[str, str]) -> None:
    endpoint = parse_url(url)
    assert (endpoint.scheme, endpoint.address, dict(endpoint.parameters)) == (scheme, address, parameters)
    assert str(endpoint) == f"{scheme}:{address}"


@pytest.mark.parametrize(
    ("url", "error_text"),
    [
        ("", "must begin with a scheme"),
        ("broker", "must begin with a scheme"),
        ("//broker:5672", "must begin with a scheme"),
        ("1x:y", "must begin with a scheme"),
        (None, "not a NoneType"),
        ("amqp:user:hush@broker", "write the URL as amqp://host:port"),
        ("failover:(amqp://u:hush@a,amqp://u:hush@b)", "one address"),
        ("embedded:?store", "name=value"),
        ("embedded:?=x", "name=value"),
        ("embedded:?store=a&store=b", "'store' twice"),
    ],
)
def test_malformed_url_error_explains_expected_form(url: Any, error_text: str) -> None:
    with pytest.raises(ConfigurationError, match=error_text) as caught:
        parse_url(url)
    assert "hush" not in str(caught.value)


def test_registered_backend_is_found_until_it_is_unregistered() -> None:
    backend: Any = object()
    register("mine-x", backend)
    assert find_backend("mine-x") is backend
    unregister("mine-x")
    unregister("mine-x")
    with pytest.raises(ConfigurationError, match=r"unknown scheme 'mine-x'; available schemes: .*embedded"):
        find_backend("mine-x")


def test_misspelt_scheme_error_lists_vendor_schemes_and_suggests_a_match() -> None:
    with pytest.raises(ConfigurationError, match=r"available schemes: amqp, amqps, .*, t3, t3s.*; did you mean ibmmq\?"):
        find_backend("ibmq")


def test_known_scheme_without_backend_raises_specific_error() -> None:
    with pytest.raises(ConfigurationError, match=r"no backend for stomp\+ssl: yet; available schemes: .*embedded"):
        find_backend("stomp+ssl")


def test_backend_import_failure_reports_its_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    broken = EntryPoint("amqp", "no_such_module_of_ours:Backend", "jmsclient.backends")
    monkeypatch.setattr(registry, "entry_points", lambda *, group: [broken])
    monkeypatch.setattr(registry, "_registered", {})
    with pytest.raises(ConfigurationError, match=r"amqps: cannot be imported .*no_such_module_of_ours.* reinstall its package"):
        find_backend("amqps")


def test_backend_serves_all_its_schemes(monkeypatch: pytest.MonkeyPatch) -> None:
    point = EntryPoint("amqp", f"{__name__}:TwoSchemes", "jmsclient.backends")
    monkeypatch.setattr(EntryPoint, "load", lambda self: TwoSchemes)
    monkeypatch.setattr(registry, "entry_points", lambda *, group: [point])
    monkeypatch.setattr(registry, "_registered", {})
    assert isinstance(find_backend("amqps"), TwoSchemes)
    assert find_backend("amqp") is find_backend("amqps")


class TwoSchemes:
    schemes = ("amqp", "amqps")
