"""`once` accepts ordinary names, and calls each kind of function as what it is."""

import asyncio
from functools import wraps
from xmlrpc.client import ServerProxy, Transport

import pytest

from jmsclient import ConfigurationError, Delivery

pytestmark = pytest.mark.rule("TR-87")


async def pay():
    return "paid"


@pytest.mark.parametrize("character", [" ", "\xa0", "\u202f", "\u3000", "\u200c", "\u200d"], ids=ascii)
def test_name_may_contain_spaces_and_joiners(character):
    assert Delivery.of("").once(f"a{character}b", str, 1) == "1"


@pytest.mark.parametrize("character", ["\n", "\t", "\0", "\x1b", "\u2028", "\u202e", "\ud800"], ids=ascii)
def test_name_with_a_control_character_is_refused_and_shown(character):
    with pytest.raises(ConfigurationError) as refusal:
        Delivery.of("").once(f"a{character}b", str)
    assert repr(f"a{character}b") in str(refusal.value)


def test_blocking_wrapper_of_an_async_function_is_called():
    assert Delivery.of("").once("pay", wraps(pay)(lambda: asyncio.run(pay()))) == "paid"


def test_wrapper_that_returns_the_coroutine_is_awaited_in_an_event_loop():
    async def handle():
        return await Delivery.of("").once("pay", wraps(pay)(lambda: pay()))

    assert asyncio.run(handle()) == "paid"


def test_method_of_a_proxy_is_called():
    class Bank(Transport):
        def request(self, *args, **kwargs):
            return ("paid",)

    method = ServerProxy("http://bank.invalid", transport=Bank()).pay

    async def handle():
        return await Delivery.of("").once("pay", asyncio.to_thread, method, 17)

    assert Delivery.of("").once("pay", method, 17) == asyncio.run(handle()) == "paid"
