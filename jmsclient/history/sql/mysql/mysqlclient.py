"""The driver mysqlclient."""

from __future__ import annotations

from jmsclient.history.sql.mysql.driver import MysqlDriver

_LOST_ERRORS = (2006, 2013, 2055, 4031)


class MysqlclientDriver(MysqlDriver):
    """A mysqlclient connection."""

    package = "MySQLdb"

    @property
    def is_lost(self) -> bool:
        return super().is_lost or (bool(self.raw.open) and self.raw.errno() in _LOST_ERRORS)
