"""The serialized objects that JavaObjects.java wrote on OpenJDK 17, by name."""

from base64 import b64decode
from pathlib import Path

_LINES = Path(__file__).with_suffix(".txt").read_text(encoding="ascii").splitlines()
JAVA_OBJECTS = {name: b64decode(text) for name, text in map(str.split, _LINES)}
