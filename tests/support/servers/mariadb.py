"""Runs a MariaDB or MySQL server for tests, in a temporary folder and on a free port. PyMySQL is imported only when it is used."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit
from uuid import uuid4

from tests.support.environment import free_port

PROGRAM_VARIABLE = "JMSCLIENT_TEST_MYSQLD"
DRIVER = os.environ.get("JMSCLIENT_TEST_MYSQL_DRIVER", "pymysql")
"""The driver of the connections that tests supply: "pymysql", or "MySQLdb" for mysqlclient."""


def mariadb_program() -> str | None:
    """Return the server named by JMSCLIENT_TEST_MYSQLD, which may be MySQL's `mysqld`, or else the installed MariaDB."""
    return os.environ.get(PROGRAM_VARIABLE) or shutil.which("mariadbd") or shutil.which("mariadbd", path="/usr/sbin")


def connect(url: str, **options: Any) -> Any:
    """Open a connection to a `mysql://` URL."""
    parts = urlsplit(url)
    login = {"user": unquote(parts.username or ""), "password": unquote(parts.password or "")}
    # Loading the system's certificates for TLS takes a tenth of a second per connection.
    options |= {"ssl_disabled": True} if DRIVER == "pymysql" else {"ssl_mode": "DISABLED"}
    return import_module(DRIVER).connect(host=parts.hostname, port=parts.port or 3306, database=parts.path[1:], **login, **options)


def create_engine(url: str, **options: Any) -> Any:
    """Create a SQLAlchemy engine for a `mysql://` URL."""
    import sqlalchemy

    return sqlalchemy.create_engine(f"mysql+{DRIVER.lower()}://", creator=lambda: connect(url), **options)


def execute(url: str, statement: str, values: Sequence[Any] | None = None) -> list[tuple]:
    """Run and commit one statement on a new connection, and return its rows."""
    with connect(url, autocommit=True) as connection, connection.cursor() as cursor:
        cursor.execute(statement, values)
        return list(cursor.fetchall())


@contextlib.contextmanager
def new_database(url: str, options: str = "") -> Iterator[str]:
    """Create an empty database on the server at `url`, and yield its URL."""
    name = f"test_{uuid4().hex}"
    execute(url, f"CREATE DATABASE {name} {options}")
    yield urlsplit(url)._replace(path=f"/{name}").geturl()
    execute(url, f"DROP DATABASE {name}")


class MariadbServer:
    """A server process whose user `root` has no password. `options` are command line options of the server.

    Unless `fsync` is true, a commit survives a crash of the server but not a power failure.
    """

    def __init__(self, program: str, *options: str, fsync: bool = False) -> None:
        self.port = free_port()
        self._folder = Path(tempfile.mkdtemp(prefix="mariadb-"))
        self.is_mysql = "MariaDB" not in self._run(program, "--version")
        common = ["--no-defaults", f"--datadir={self._folder / 'data'}", *(["--user=root"] if os.getuid() == 0 else [])]
        common += [f"--tmpdir={self._folder}"]  # a starting server deletes other servers' temporary tables in this folder
        if self.is_mysql:
            common += ["--mysqlx=OFF", "--skip-log-bin", "--performance-schema=OFF"]
            self._run(program, *common, "--initialize-insecure")
        else:
            common += ["--innodb-log-file-size=32M"]
            self._run("mariadb-install-db", *common, "--auth-root-authentication-method=normal", "--skip-test-db")
        address = [f"--port={self.port}", "--bind-address=127.0.0.1", f"--socket={self._folder / 'socket'}"]
        self._command = [program, *common, *address, f"--innodb-flush-log-at-trx-commit={1 if fsync else 2}", *options]
        self.start()
        execute(self.url.removesuffix("test"), "CREATE DATABASE test")

    @property
    def url(self) -> str:
        return f"mysql://root@127.0.0.1:{self.port}/test"

    def execute(self, statement: str, values: Sequence[Any] | None = None) -> list[tuple]:
        return execute(self.url, statement, values)

    def start(self) -> None:
        with (self._folder / "log.txt").open("ab") as log:
            self.process = subprocess.Popen(self._command, stdout=log, stderr=log, cwd=self._folder)
        end = time.monotonic() + 120
        while time.monotonic() < end and self.process.poll() is None:
            with contextlib.suppress(import_module(DRIVER).Error), connect(self.url.removesuffix("test"), connect_timeout=2):
                return
            time.sleep(0.05)
        self.crash()
        raise AssertionError((self._folder / "log.txt").read_text(errors="replace"))

    def shut_down(self) -> None:
        self.process.terminate()
        self.process.wait(60)

    def restart(self) -> None:
        self.shut_down()
        self.start()

    def crash(self) -> None:
        self.process.kill()
        self.process.wait(20)

    def crash_and_restart(self) -> None:
        self.crash()
        self.start()

    def reset(self) -> None:
        """Start or resume the server if a test has left it stopped or paused, and delete the tables."""
        if self.process.poll() is not None:
            self.start()
        self.resume()
        with connect(self.url.removesuffix("test"), autocommit=True) as connection, connection.cursor() as cursor:
            cursor.execute("SELECT id FROM information_schema.processlist WHERE db = 'test'")
            for (session,) in cursor.fetchall():  # an open transaction would hold up the deletion
                with contextlib.suppress(import_module(DRIVER).Error):  # the session has ended meanwhile
                    cursor.execute(f"KILL {session}")
            cursor.execute("DROP DATABASE test")
            cursor.execute("CREATE DATABASE test")

    def pause(self) -> None:
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        """Kill the server and delete its data."""
        self.crash()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _run(self, *command: str) -> str:
        result = subprocess.run(command, capture_output=True, text=True, check=False, cwd=self._folder, timeout=180)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout
