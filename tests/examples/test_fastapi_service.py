"""Follows docs/howto/fastapi.md in a new environment, which has only the wheel and the packages that the example names."""

import gzip
import json
import shutil
import socket
import subprocess
import sys
import threading
import venv
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, HTTPServer
from uuid import uuid4

import psycopg
import pytest

import jmsclient
from tests.support.cli import environment
from tests.support.example_projects import EXAMPLES, ROOT
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.real, pytest.mark.timeout(600)]

TOKEN = "a-token-for-prometheus"


class Project:
    """A copy of the example outside the checkout, with its own virtual environment."""

    def __init__(self, folder, **variables):
        self.folder = shutil.copytree(EXAMPLES / "fastapi", folder / "billing")
        self.programs = folder / "venv" / "bin"
        self.environment = {
            name: value for name, value in environment(**variables).items() if not name.startswith(("PYTHON", "PYTEST"))
        }
        venv.create(folder / "venv", symlinks=True)
        # pip builds the wheel of a folder before it installs it.
        pip = [sys.executable, "-m", "pip", "--python", self.programs / "python", "--disable-pip-version-check"]
        self.run(*pip, "install", "--no-compile", ROOT, ".[test]")

    def run(self, program, *arguments):
        command = [self.programs / program, *arguments]
        result = subprocess.run(
            command, cwd=self.folder, env=self.environment, capture_output=True, text=True, timeout=400, check=False
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def serve(self, stack):
        """Start uvicorn, and return its process and its URL."""
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        command = [self.programs / "uvicorn", "billing:app", "--no-access-log", f"--fd={port.fileno()}"]
        log = stack.enter_context((self.folder / "log.txt").open("w"))
        process = stack.enter_context(
            subprocess.Popen(command, pass_fds=[port.fileno()], cwd=self.folder, env=self.environment, stderr=log)
        )
        stack.callback(process.kill)
        return process, f"http://127.0.0.1:{port.getsockname()[1]}"

    def log(self):
        return (self.folder / "log.txt").read_text()


class SentryServer(HTTPServer):
    """Collects the error events that Sentry's client posts."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            envelope = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
            self.server.errors += [item for item in map(json.loads, envelope.splitlines()) if "exception" in item]
            self.send_response(200)
            self.end_headers()

    def __init__(self, stack):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.errors, self.dsn = [], f"http://key@127.0.0.1:{self.server_port}/1"
        threading.Thread(target=stack.enter_context(self).serve_forever).start()
        stack.callback(self.shutdown)


def new_database(server_url, stack):
    """Create a database, and return its URL for asyncpg."""
    name = f"billing_{uuid4().hex}"
    admin = stack.enter_context(psycopg.connect(server_url, autocommit=True))
    admin.execute(f"CREATE DATABASE {name}")
    stack.callback(admin.execute, f"DROP DATABASE {name} WITH (FORCE)")
    return f"{server_url.rpartition('/')[0].replace(':', '+asyncpg:', 1)}/{name}"


def test_installed_service_runs_on_rabbitmq_and_postgresql(rabbitmq4_url, postgresql_url, tmp_path):
    import httpx2

    with ExitStack() as stack:
        database_url, sentry, queue = new_database(postgresql_url, stack), SentryServer(stack), f"orders-{uuid4().hex}"
        project = Project(
            tmp_path,
            DATABASE_URL=database_url,
            TEST_DATABASE_URL=new_database(postgresql_url, stack),
            SENTRY_DSN=sentry.dsn,
            JMSCLIENT_URL=rabbitmq4_url,
            JMSCLIENT_HISTORY=database_url,
            JMSCLIENT_METRICS_TOKENS=f"prometheus:{TOKEN}",
            JMSCLIENT_DESTINATIONS__ORDERS__NAME=queue,
            JMSCLIENT_TRIGGERS__ORDERS__ERROR_DESTINATION=f"{queue}.failed",
        )
        assert not list(tmp_path.glob("venv/lib/*/site-packages/psycopg*"))
        project.run("alembic", "upgrade", "head")
        assert "3 passed" in project.run("pytest")

        process, url = project.serve(stack)
        client = stack.enter_context(httpx2.Client(base_url=url, timeout=2 * TIMEOUT, trust_env=False))
        assert client.get("/health/livez").status_code == 200
        wait_until(lambda: client.get("/health/readyz").text.strip() == "ready", message=project.log)
        assert client.post("/orders", json={"id": 17, "cents": 950}).status_code == 202
        wait_until(lambda: client.get("/orders/17/invoices").json() == [{"cents": 950, "due": False}], message=project.log)
        assert 'trigger="' in client.get("/health/metrics", headers={"Authorization": f"Bearer {TOKEN}"}).text
        assert [line for line in project.log().splitlines() if not line.startswith("INFO:")] == []

        with jmsclient.connect(rabbitmq4_url) as broker:
            broker.create_session().create_producer(queue).send({"id": 18, "cents": 2**40})  # too large for its column
        wait_until(lambda: sentry.errors, message=project.log)
        assert "orders" in sentry.errors[0]["tags"]["jmsclient.trigger"]
        process.terminate()
        process.wait(2 * TIMEOUT)
        assert "Application shutdown complete" in project.log()

        assert "No new upgrade operations" in project.run("alembic", "check")
        backlog = project.run("jmsclient", "outbox", "stats", "--format", "json").splitlines()
        assert [(row["destination"], row["delayed"]) for row in map(json.loads, backlog)] == [("queue:///due", 1)]
