"""The fixture that evaluates a selector against a message."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from jmsclient.message import MessageKind, PlainContent
from jmsclient.selector import compile_selector

Selects = Callable[..., bool]


@pytest.fixture(scope="session")
def selects() -> Selects:
    """Return `selects(text, properties, **headers)`, which returns whether the selector matches such a message."""

    def matches(text: str, properties: dict[str, Any] | None = None, **headers: Any) -> bool:
        selector = compile_selector(text)
        assert selector is not None
        return selector(PlainContent(kind=MessageKind.TEXT, body="", properties=properties, **headers))

    return matches
