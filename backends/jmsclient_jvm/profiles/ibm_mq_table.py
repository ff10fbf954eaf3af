"""Finds the host names in an IBM MQ channel definition table, because IBM's client does not report them."""

from __future__ import annotations

import re
from contextlib import closing
from typing import Any, Final

import jpype

from jmsclient_jvm.profiles.ibm_mq_timeout import CONNECT_TIMEOUT

_WORD: Final = re.compile(rb"[\w.-]+")


def possible_hosts(table: Any) -> list[str]:
    """Return the words of the table at a Java URL. They include its hosts, in both the JSON and the binary format.

    The list is empty if the table cannot be read, which IBM's client then reports.
    """
    try:
        connection = table.openConnection()
        connection.setConnectTimeout(CONNECT_TIMEOUT * 1000)
        connection.setReadTimeout(CONNECT_TIMEOUT * 1000)
        with closing(connection.getInputStream()) as stream:
            data = bytes(stream.readAllBytes())
    except jpype.JException:
        return []
    return [word.decode() for word in set(_WORD.findall(data))]
