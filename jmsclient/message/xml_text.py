"""Finds the encoding that an XML document declares (XML 1.0, section 4.3.3 and appendix F)."""

from __future__ import annotations

import re

_DECLARATION = re.compile(r"""\ufeff?<\?xml\s+version\s*=\s*["'][^"']*["']\s+encoding\s*=\s*["']([A-Za-z][\w.:-]*)["']""", re.ASCII)
_MAX_DECLARATION_LENGTH = 256
_WIDE_CHARSET_BY_PREFIX = {"<?".encode(name)[:4]: name for name in ("utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")}
_DECLARATION_CHARSET_BY_PREFIX = {b"<?xm": "latin-1", "<?xm".encode("cp037"): "cp037"}
"""The first bytes of a declaration in ASCII and in EBCDIC, each with a charset that can decode the declaration."""


def encoding_of_text(text: str) -> str | None:
    """Return the encoding that the text declares, if it is XML."""
    declaration = _DECLARATION.match(text, 0, _MAX_DECLARATION_LENGTH)
    return declaration[1] if declaration else None


def encoding_of_bytes(data: bytes) -> str | None:
    """Return the encoding of XML without a byte order mark, if its first bytes or its declaration name one."""
    declaration_charset = _DECLARATION_CHARSET_BY_PREFIX.get(data[:4])
    if declaration_charset is None:
        return _WIDE_CHARSET_BY_PREFIX.get(data[:4])
    declared = encoding_of_text(data[:_MAX_DECLARATION_LENGTH].decode(declaration_charset))
    declares_wide_charset = declared is not None and declared.lower().replace("-", "").startswith(("utf16", "utf32", "unicode"))
    return None if declares_wide_charset else declared  # .NET programs often declare UTF-16 and then send UTF-8


def with_utf8_declaration(text: str) -> str:
    """Return the text with the encoding in its XML declaration changed to UTF-8."""
    declaration = _DECLARATION.match(text, 0, _MAX_DECLARATION_LENGTH)
    return f"{text[: declaration.start(1)]}UTF-8{text[declaration.end(1) :]}" if declaration else text
