"""Re-exports `jmsclient.prefetch.buffer` under the import path that earlier releases used."""

from typing import TYPE_CHECKING

from jmsclient.deprecated import forward_deprecated_names
from jmsclient.prefetch.buffer import Buffer, BufferCounters

__all__ = ["Buffer", "BufferCounters"]

if not TYPE_CHECKING:
    __getattr__ = forward_deprecated_names(__name__)
