"""Parses the text of a selector into nodes, with the grammar in selector.lark (Jakarta Messaging 3.1 section 3.8.1.1).

Only this module uses `lark`, which it imports when the first selector is parsed. The parser is stateless and thread-safe.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any

from jmsclient.errors import InvalidSelectorError
from jmsclient.selector.building import NodeBuilder, SelectorSyntaxError
from jmsclient.selector.nodes import Node

if TYPE_CHECKING:
    from lark import Lark, Token, UnexpectedToken

_KEYWORDS = {
    "AND": "_AND",
    "BETWEEN": "_BETWEEN",
    "ESCAPE": "_ESCAPE",
    "FALSE": "FALSE",
    "IN": "_IN",
    "IS": "_IS",
    "LIKE": "_LIKE",
    "NOT": "NOT",
    "NULL": "_NULL",
    "OR": "_OR",
    "TRUE": "TRUE",
}
_TOKEN_PHRASES = {  # the phrase for each expected token, in the order in which errors list them
    "IDENTIFIER": "a value",
    "TEXT": "a string in single quotes",
    "COMPARISON": "a comparison",
    "PLUS": "an arithmetic operator",
    "_OPEN": "(",
    "_BETWEEN": "BETWEEN",
    "_IN": "IN",
    "_LIKE": "LIKE",
    "_ESCAPE": "ESCAPE",
    "_IS": "IS",
    "NOT": "NOT",
    "_NULL": "NULL",
    "_AND": "AND",
    "_OR": "OR",
    "_COMMA": ",",
    "_CLOSE": ")",
    "$END": "the end of the selector",
}
_VALUE_START_TOKENS = {"TEXT", "_OPEN", "PLUS"}
_HINTS = {
    '"': "strings need single quotes",
    "!": "use <> for inequality",
    "&": "use AND",
    "|": "use OR",
    ":": "selectors do not support parameters",
    "?": "selectors do not support parameters",
    "=": "use a single = for equality",
}
_EXCERPT_LENGTH = 30
"""The number of characters shown on each side of a syntax error."""


def parse(text: str) -> Node:
    """Parse a selector that is not blank. Raises InvalidSelectorError with the position and the expected tokens."""
    parser, unexpected_token_type = _parser()
    try:
        return parser.parse(text)  # type: ignore[return-value]  # `NodeBuilder.start` returns a node
    except unexpected_token_type as error:
        syntax_error = _unexpected_token_error(error, text)
    except SelectorSyntaxError as raised:
        syntax_error = raised
    raise InvalidSelectorError(_format_error(text, syntax_error))


@functools.cache
def _parser() -> tuple[Lark, type[UnexpectedToken]]:
    from importlib.resources import files

    from lark import Lark, UnexpectedToken

    grammar = files(__package__).joinpath("selector.lark").read_text(encoding="utf-8")
    # Lark calls the builder while it parses, so there is no parse tree and no need to subclass `Transformer`.
    builder: Any = NodeBuilder()
    return Lark(grammar, parser="lalr", lexer="basic", transformer=builder, postlex=_KeywordPostLexer()), UnexpectedToken


class _KeywordPostLexer:
    """A post-lexer that turns identifiers into keywords, ignoring case."""

    always_accept = ("UNCLOSED", "MALFORMED", "OTHER")
    """The terminals that Lark must keep although no rule uses them. The parser rejects them and reports the expected tokens."""

    def process(self, stream: Iterator[Token]) -> Iterable[Token]:
        for token in stream:
            if token.type == "IDENTIFIER" and token.isascii():
                keyword = _KEYWORDS.get(token.upper())
                if keyword is not None:
                    token = token.update(type=keyword)
            yield token


def _unexpected_token_error(error: UnexpectedToken, text: str) -> SelectorSyntaxError:
    token = error.token
    expected = error.accepts or error.expected
    if token.type == "$END":
        actual, column = "the end of the selector", len(text) + 1
    else:
        actual, column = _describe_token(token), (token.start_pos or 0) + 1
    return SelectorSyntaxError(f"found {actual}, expected {_describe_expected(expected)}", column)


def _describe_token(token: Token) -> str:
    word = _shortened(token)
    if token.type == "UNCLOSED":
        return f"the string {word} without its closing quote"
    if token.type == "MALFORMED":
        return f"{word}, which is neither a number nor part of a name"
    hint = _HINTS.get(token)
    return f"{word} ({hint})" if hint else word


def _describe_expected(expected: Iterable[str]) -> str:
    names = set(expected)
    if "IDENTIFIER" in names:
        names -= _VALUE_START_TOKENS
    phrases = [phrase for name, phrase in _TOKEN_PHRASES.items() if name in names]
    return phrases[0] if len(phrases) == 1 else f"{', '.join(phrases[:-1])} or {phrases[-1]}"


def _format_error(text: str, error: SelectorSyntaxError) -> str:
    """Format an error as one line, with its column, its message and an excerpt in which `>>>` marks the position."""
    position = error.column - 1
    before, after = text[max(position - _EXCERPT_LENGTH, 0) : position], text[position : position + _EXCERPT_LENGTH]
    left, right = "…" if position > _EXCERPT_LENGTH else "", "…" if len(text) > position + _EXCERPT_LENGTH else ""
    excerpt = f"{left}{_printable(before).rstrip()} >>> {_printable(after)}{right}".strip()
    return f"selector, column {error.column}: {error.text}; here: {excerpt}"


def _shortened(word: str) -> str:
    return repr(str(word) if len(word) <= _EXCERPT_LENGTH else f"{word[:_EXCERPT_LENGTH]}…")


def _printable(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text)
