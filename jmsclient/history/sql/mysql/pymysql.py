"""The driver PyMySQL."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from jmsclient.history.sql.mysql.driver import MysqlDriver


class PymysqlDriver(MysqlDriver):
    """A PyMySQL connection."""

    package = "pymysql"
    private_names = (*MysqlDriver.private_names, "_sock")  # the socket is for the time limits
    _was_closed = False
    """Whether the handler has closed the connection. PyMySQL also closes one that has failed."""

    @property
    def has_blocks(self) -> bool:
        return "MariaDB" in self.raw.get_server_info()

    def roll_back(self) -> None:
        try:
            super().roll_back()
        except UserWarning:  # about the unread rows of an unbuffered cursor, if warnings are errors
            self.raw.close()

    @property
    def is_lost(self) -> bool:
        return super().is_lost or not (self.raw.open or self._was_closed)

    def _fileno(self) -> int:
        return int(self.raw._sock.fileno())

    def _wrappers(self) -> dict[str, Callable[..., Any]]:
        return super()._wrappers() | {"close": partial(self._close, self.raw.close)}

    def _close(self, close: Callable[[], None]) -> None:
        self._was_closed |= self.raw.open
        close()
