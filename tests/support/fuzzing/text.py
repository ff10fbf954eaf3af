"""Mutates text with the characters and numbers that parsers tend to get wrong."""

from __future__ import annotations

from random import Random

NUMBERS = ("0", "-1", "1", "0.5", "65536", "1e9", "1e308", "1e999", "nan", "inf", "-inf", "²", "٣", "1_0")
NUMBERS += ("9" * 20, "9" * 400, "9" * 5000)
WORDS = ("", " ", "yes", "no", "true", "false", "none", "fsync", "replicas(2)", "missing", "empty", "binary", ".", "x" * 300)
PIECES = (
    *":/?#[]@!$&'\"()*+,;=%\\ \t\n\r\0.-_{}<>|",
    *("%00", "%0A", "%2F", "%40", "%25", "%ff", "%zz", "%ED%A0%80", "://", "::1", "[::1]"),
    *("ü", "İ", "℀", "\ufeff", "\udcff", "\ud800", "😀"),
)


def odd_value(random: Random) -> str:
    """Return a value that some settings accept and others must refuse."""
    return random.choice(random.choice((NUMBERS, WORDS, PIECES)))


def mutate(random: Random, text: str, times: int = 1) -> str:
    """Insert, replace, delete or repeat a few characters."""
    for _ in range(times):
        start = random.randint(0, len(text))
        end = start + random.choice((0, 0, 1, 1, 3, 10))
        replacement = random.choice(("", odd_value(random), random.choice(PIECES), text[start:end] * random.choice((2, 40))))
        text = text[:start] + replacement + text[end:]
    return text
