"""What the tests of the documents share: the documents, and the code blocks in them."""

from __future__ import annotations
