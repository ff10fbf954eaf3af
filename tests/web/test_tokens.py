"""Tests the access tokens of a worker's HTTP endpoints (OP-3)."""

from __future__ import annotations

from pathlib import Path

import pytest

from jmsclient.errors import ConfigurationError
from jmsclient.settings import read_settings
from jmsclient.web.tokens import AccessTokens, tokens_from

ADA, BOB = "ada-0123456789abcdef", "bob:0123456789abcdef"


def tokens_of(file: str | None, environment: dict[str, str]) -> AccessTokens:
    return tokens_from(read_settings({"JMSCLIENT_HTTP_TOKENS_FILE": file or "", **environment}))


@pytest.mark.rule("OP-3")
@pytest.mark.parametrize(
    ("header", "name"),
    [
        (f"Bearer {ADA}", "ada"),
        (f"bearer  {ADA} ", "ada"),
        (f"Bearer {BOB}", "bob"),
        (None, None),
        ("", None),
        ("Bearer", None),
        ("Bearer ", None),
        (ADA, None),
        (f"Basic {ADA}", None),
        (f"Bearer {ADA}x", None),
        (f"Bearer {ADA[:-1]}", None),
        ("Bearer \xff\udcff", None),
    ],
)
def test_bearer_header_resolves_to_the_token_name(header: str | None, name: str | None) -> None:
    tokens = tokens_of(None, {"JMSCLIENT_HTTP_TOKENS": f"ada:{ADA} bob:{BOB}"})
    assert tokens.name_of(header) == name
    assert AccessTokens({}).name_of(header) is None
    assert "0123456789" not in repr(tokens)


@pytest.mark.rule("OP-3")
def test_tokens_are_read_from_a_file(tmp_path: Path) -> None:
    file = tmp_path / "tokens"
    file.write_text(f"ada:{ADA}\nbob:{BOB}\n")
    file.chmod(0o600)
    assert tokens_of(str(file), {}).name_of(f"Bearer {BOB}") == "bob"
    assert not tokens_of(None, {})


@pytest.mark.rule("OP-3")
@pytest.mark.parametrize(
    "text", ["ada", ADA, f":{ADA}", "ada:short-secret", f"ada:{ADA} ada:{BOB}", "ada:ünguessable-secret", f"ada:{ADA} secret"]
)
def test_invalid_token_error_omits_the_secret(tmp_path: Path, text: str) -> None:
    file = tmp_path / "tokens"
    file.write_text(text)
    file.chmod(0o600)
    for path, environment in ((None, {"JMSCLIENT_HTTP_TOKENS": text}), (str(file), {})):
        with pytest.raises(ConfigurationError, match=r"entry \d: ") as raised:
            tokens_of(path, environment)
        assert "secret" not in str(raised.value)
        assert "0123" not in str(raised.value)


@pytest.mark.rule("OP-3")
@pytest.mark.parametrize(("content", "reason"), [(None, "No such file"), (b"", "is empty"), (b"\xff\xff", "not text")])
def test_file_without_tokens_is_refused(tmp_path: Path, content: bytes | None, reason: str) -> None:
    file = tmp_path / "tokens"
    if content is not None:
        file.write_bytes(content)
        file.chmod(0o600)
    with pytest.raises(ConfigurationError, match=reason):
        tokens_of(str(file), {})
