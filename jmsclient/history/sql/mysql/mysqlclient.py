"""The driver mysqlclient."""

from __future__ import annotations

import sys

from jmsclient.history.sql.mysql.driver import MysqlDriver

_LOST_ERRORS = (2006, 2013, 2055, 4031)


class MysqlclientDriver(MysqlDriver):
    """A mysqlclient connection."""

    package = "MySQLdb"

    @property
    def in_transaction(self) -> bool:
        # mysqlclient does not report the status, but a savepoint lasts only in a transaction.
        self.execute("SAVEPOINT jmsclient_probe")
        try:
            self.execute("RELEASE SAVEPOINT jmsclient_probe")
        except sys.modules[self.package].OperationalError:
            return False
        return True

    @property
    def is_lost(self) -> bool:
        return super().is_lost or (bool(self.raw.open) and self.raw.errno() in _LOST_ERRORS)
