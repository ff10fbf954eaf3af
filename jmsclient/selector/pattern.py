"""Compiles LIKE patterns to matchers that do not backtrack (Jakarta Messaging 3.1 section 3.8.1.1).

A pattern is split at its percent signs into pieces of fixed length. The first piece must match at the start of the value, and the
last piece at the end. Each other piece is matched at the earliest position after the previous piece. If any placement works, the
earliest placement does too, so no backtracking is needed. `_` matches one Unicode code point.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise

_ANY_CHARACTER = object()
_ANY_STRING = object()


class PatternError(ValueError):
    """An invalid LIKE pattern. `offset` is the position of the error in the pattern, counted from 0."""

    def __init__(self, text: str, offset: int) -> None:
        super().__init__(text, offset)
        self.offset = offset

    def __str__(self) -> str:
        return str(self.args[0])


def compile_pattern(pattern: str, escape: str | None = None) -> Callable[[str], bool]:
    """Return a function that tests whether a whole string matches `pattern`. `escape` is one character or None.

    Raises PatternError if the escape character ends the pattern, or precedes a character that needs no escaping.
    """
    pieces = [_Piece(tokens) for tokens in _split(_tokenize(pattern, escape))]
    first, last = pieces[0], pieces[-1]
    if len(pieces) == 1:
        if first.text is not None:
            return first.text.__eq__
        return lambda value: len(value) == first.length and first.matches_at(value, 0)
    inner = pieces[1:-1]
    min_length = first.length + last.length

    def matches(value: str) -> bool:
        end = len(value) - last.length
        if len(value) < min_length or not first.matches_at(value, 0) or not last.matches_at(value, end):
            return False
        start = first.length
        for piece in inner:
            start = piece.find(value, start, end)
            if start < 0:
                return False
            start += piece.length
        return True

    return matches


def _tokenize(pattern: str, escape: str | None) -> list[object]:
    """Split a pattern into literal characters and wildcard markers, and resolve its escapes."""
    tokens: list[object] = []
    characters = iter(enumerate(pattern))
    for offset, character in characters:
        if character == escape:
            _, character = next(characters, (0, ""))
            if character not in ("_", "%", escape):
                position = f"before {character!r}, which needs no escaping" if character else "at the end of the pattern"
                raise PatternError(f"the escape character {escape!r} {position}", offset)
            tokens.append(character)
        elif character == "_":
            tokens.append(_ANY_CHARACTER)
        elif character == "%":
            tokens.append(_ANY_STRING)
        else:
            tokens.append(character)
    return tokens


def _split(tokens: list[object]) -> list[list[object]]:
    """Split the tokens at the `%` wildcards. Empty pieces are dropped, except for the first and the last."""
    boundaries = [-1, *(index for index, token in enumerate(tokens) if token is _ANY_STRING), len(tokens)]
    pieces = [tokens[before + 1 : after] for before, after in pairwise(boundaries)]
    return [pieces[0], *(piece for piece in pieces[1:-1] if piece), pieces[-1]] if len(pieces) > 1 else pieces


class _Piece:
    """A fixed-length part of a pattern. `runs` holds its literal strings with their offsets, and the gaps are `_` wildcards."""

    __slots__ = ("length", "runs", "text")

    def __init__(self, tokens: list[object]) -> None:
        self.length = len(tokens)
        self.runs: list[tuple[int, str]] = []
        run: list[str] = []
        for offset, token in enumerate([*tokens, _ANY_CHARACTER]):
            if isinstance(token, str):
                run.append(token)
            elif run:
                self.runs.append((offset - len(run), "".join(run)))
                run = []
        whole = "".join(text for _, text in self.runs)
        self.text = whole if len(whole) == self.length else None
        """The text of the piece if it has no `_` wildcard, and otherwise None."""

    def matches_at(self, value: str, start: int) -> bool:
        """Return whether the piece matches at `start`. The caller must ensure that `value` is long enough."""
        return all(value.startswith(text, start + offset) for offset, text in self.runs)

    def find(self, value: str, start: int, end: int) -> int:
        """Return the index of the first match within `value[start:end]`, or -1 if there is none."""
        if self.text is not None:
            return value.find(self.text, start, end)
        if not self.runs:
            return start if start + self.length <= end else -1
        offset, text = self.runs[0]
        last = end - self.length
        while start <= last:
            start = value.find(text, start + offset, last + offset + len(text)) - offset
            if start < 0:
                return -1
            if self.matches_at(value, start):
                return start
            start += 1
        return -1
