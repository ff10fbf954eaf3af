"""Reads the history URLs that name no server, whose only option is `may_forget`."""

from __future__ import annotations

import os
import re
from typing import NamedTuple

from jmsclient.urls.parameters import UrlParameters

_OPTION = re.compile(r"\?may_forget=(\w*)\Z")


class LocalAddress(NamedTuple):
    """The path of a `sqlite:` URL or the alias of a `django:` URL, and whether the URL accepts a file that can be lost."""

    name: str
    may_forget: bool = False


def local_address(url: str) -> LocalAddress:
    """Split a URL such as `sqlite:history.db?may_forget=yes`. Raises ConfigurationError if the option is neither yes nor no."""
    name = url.partition(":")[2].removeprefix("//")
    if (option := _OPTION.search(name)) is None:
        return LocalAddress(name)
    may_forget = UrlParameters({"may_forget": option[1]}).boolean("may_forget", default=False)
    is_file_name = os.path.exists(name)  # early releases took the option for a part of the name
    return LocalAddress(name if is_file_name else name[: option.start()], may_forget)


def scheme_of(url: object) -> str | None:
    """Return a history URL's scheme in lower case, or None for anything that is no text."""
    return url.partition(":")[0].lower() if isinstance(url, str) else None
