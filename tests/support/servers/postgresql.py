"""Runs a PostgreSQL server for tests, in a temporary folder, on a free port and as a non-root user."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg

from tests.support.servers.redis import free_port, retry_until

PROGRAMS = Path("/usr/lib/postgresql")


def postgresql_programs() -> Path | None:
    """Return the folder with initdb and postgres: JMSCLIENT_TEST_POSTGRESQL_BIN, or else the newest installed one, or None."""
    if configured := os.environ.get("JMSCLIENT_TEST_POSTGRESQL_BIN"):
        return Path(configured)
    folders = sorted(PROGRAMS.glob("*/bin"), key=lambda folder: float(folder.parent.name)) if PROGRAMS.is_dir() else []
    if folders:
        return folders[-1]
    initdb = shutil.which("initdb")
    return Path(initdb).resolve().parent if initdb is not None else None


class PostgresqlServer:
    """A PostgreSQL server process without a password. fsync is off by default, because most tests kill only the clients.

    With `copy_of`, the server starts from a base backup of that server. It starts as a standby if `mode` is "standby", with
    point-in-time recovery if `mode` is "recovery", and otherwise with crash recovery.
    """

    def __init__(self, programs: Path, *, fsync: str = "off", copy_of: PostgresqlServer | None = None, mode: str = "") -> None:
        self.port = free_port()
        self._programs = programs
        self._folder = Path(tempfile.mkdtemp(prefix="postgresql-"))
        self._user = self._find_user()
        os.chown(self._folder, self._user.pw_uid, self._user.pw_gid)
        data = self._folder / "data"
        options = {"listen_addresses": "127.0.0.1", "unix_socket_directories": str(self._folder), "fsync": fsync}
        if copy_of is None:
            self.run("initdb", "-D", str(data), "-A", "trust", "-U", "test", "-E", "UTF8", "--locale=C", "--no-sync")
        else:
            self.run("pg_basebackup", "-D", str(data), "-d", copy_of.url, "--checkpoint=fast", "--no-sync", "--no-manifest")
            if mode:
                (data / f"{mode}.signal").touch()
                source = f"primary_conninfo = '{copy_of.url}'" if mode == "standby" else "restore_command = 'false'"
                with (data / "postgresql.auto.conf").open("a") as settings_file:
                    print(source, file=settings_file)
        settings = [part for name, value in options.items() for part in ("-c", f"{name}={value}")]
        self._command = [str(programs / "postgres"), "-D", str(data), "-p", str(self.port), *settings]
        self.start()
        if mode == "recovery":
            retry_until(lambda: self.execute("SELECT pg_is_in_recovery()") == [(False,)])
            self.configure("synchronous_standby_names", "")

    @property
    def url(self) -> str:
        return f"postgresql://test@127.0.0.1:{self.port}/postgres"

    def copy(self, mode: str = "") -> PostgresqlServer:
        return PostgresqlServer(self._programs, copy_of=self, mode=mode)

    def execute(self, statement: str) -> list[tuple]:
        with psycopg.connect(self.url, autocommit=True, connect_timeout=10) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def configure(self, name: str, value: str) -> None:
        self.execute(f"ALTER SYSTEM SET {name} = '{value}'")
        self.execute("SELECT pg_reload_conf()")
        retry_until(lambda: self.execute(f"SHOW {name}") == [(value,)])

    def promote(self) -> None:
        """Promote this standby to a primary that requires no synchronous standby."""
        self.configure("synchronous_standby_names", "")
        assert self.execute("SELECT pg_promote()") == [(True,)]

    @contextlib.contextmanager
    def behind_pgbouncer(self, program: str, server_port: int | None = None) -> Iterator[str]:
        """Run PgBouncer in transaction mode in front of this server, or of a proxy at `server_port`, and yield its URL."""
        port, settings = free_port(), self._folder / "pgbouncer.ini"
        settings.write_text(
            f"[databases]\npostgres = host=127.0.0.1 port={server_port or self.port} user=test\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            "auth_type = any\npool_mode = transaction\nserver_round_robin = 1\nserver_login_retry = 0\n"
        )

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        with subprocess.Popen([program, "--quiet", str(settings)], cwd=self._folder, **self._as_user()) as process:
            try:
                retry_until(listens)
                yield f"postgresql://test@127.0.0.1:{port}/postgres"
            finally:
                process.kill()

    def start(self) -> None:
        with (self._folder / "log.txt").open("ab") as log:
            self.process = subprocess.Popen(self._command, stdout=log, stderr=log, cwd=self._folder, **self._as_user())
        self._wait_until_ready()

    def shut_down(self) -> None:
        self.process.send_signal(signal.SIGINT)  # a fast shutdown
        self.process.wait(20)

    def crash(self) -> None:
        """Stop without a checkpoint."""
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait(20)

    def crash_and_restart(self) -> None:
        self.crash()
        self.start()

    def reset(self) -> None:
        """Start or resume the server if a test has left it stopped or paused, and delete the tables."""
        if self.process.poll() is not None:
            self.start()
        self.resume()
        self.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'relation' AND pid <> pg_backend_pid();"
            "DROP SCHEMA public CASCADE; CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC"
        )

    def pause(self) -> None:
        self._signal_all(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal_all(signal.SIGCONT)

    def stop(self) -> None:
        if self.process.poll() is None:
            self.resume()
            self.shut_down()
        shutil.rmtree(self._folder, ignore_errors=True)

    def _signal_all(self, number: signal.Signals) -> None:
        """Send a signal to the server and all its backend processes."""
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        for pid in (str(self.process.pid), *children):
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), number)

    def _find_user(self):
        import pwd  # imported late because Windows lacks it, and tests on Windows use external servers

        if os.getuid() != 0:
            return pwd.getpwuid(os.getuid())
        for name in ("postgres", "nobody"):
            with contextlib.suppress(KeyError):
                return pwd.getpwnam(name)
        raise AssertionError("PostgreSQL does not run as root, and there is no other user")

    def _as_user(self) -> dict[str, int]:
        return {"user": self._user.pw_uid, "group": self._user.pw_gid} if os.getuid() == 0 else {}

    def run(self, program: str, *arguments: str) -> None:
        result = subprocess.run(
            [str(self._programs / program), *arguments],
            capture_output=True,
            text=True,
            check=False,
            cwd=self._folder,
            timeout=60,
            **self._as_user(),
        )
        assert result.returncode == 0, result.stdout + result.stderr

    def _wait_until_ready(self) -> None:
        end = time.monotonic() + 30
        while time.monotonic() < end and self.process.poll() is None:
            with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self.url, connect_timeout=2):
                return
            time.sleep(0.05)
        self.process.kill()
        self.process.wait(10)
        raise AssertionError((self._folder / "log.txt").read_text(errors="replace"))
