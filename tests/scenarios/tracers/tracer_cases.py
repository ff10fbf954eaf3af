"""Runs workers under the real ddtrace and OpenTelemetry. `.ci/tracers.sh` installs them, and runs this file.

Both export only to a collector on the loopback interface, and their own telemetry is off.
"""

import json
import os
import signal
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support.cli import RunningCommand

DDTRACE_FEATURES = ("INSTRUMENTATION_TELEMETRY", "REMOTE_CONFIGURATION", "CRASHTRACKING", "AGENTLESS")
APP = """
import contextlib, logging, os, signal, sys, time
{at_import}
from jmsclient import Worker, connect

def say(text):
    sys.stdout.write(text + os.linesep)  # one write, so that no log line lands before the line's end

def own_handler(number, frame):
    say("own handler")
    worker.request_stop()

@contextlib.contextmanager
def lifespan():
    {at_start}
    with connect("embedded:") as connection:
        connection.send("orders", "tea")
        yield

worker = Worker("embedded:", history=None, lifespan=lifespan)
wait = worker.wait
worker.wait = lambda: say("started") or wait()
stop, stops = worker.stop, []
worker.stop = lambda grace: stops.append(grace) or stop(grace)

@worker.trigger("orders")
def book(order: str):
    logging.getLogger("shop").info("booking")
    say("running")
    while not stops:
        time.sleep(0.01)
    if "ddtrace" in sys.modules:
        with sys.modules["ddtrace"].tracer.trace("last.order"):
            pass
    say("finished")

if __name__ == "__main__":
    {before_run}
    worker.run()
"""
OWN_HANDLER = "signal.signal(signal.{}, own_handler)"


@pytest.fixture
def collector():
    """Yield a server that stands in for Datadog's agent and for an OTLP collector. It keeps the requests' `bodies`."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            server.bodies.append(self.rfile.read(int(self.headers.get("Content-Length", 0))))
            reply = b"" if self.path.startswith("/v1/") else b"{}"
            self.send_response(200)
            self.send_header("Content-Length", str(len(reply)))
            self.end_headers()
            self.wfile.write(reply)

        do_GET = do_PUT = do_POST  # noqa: N815

        def log_message(self, *_): ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.bodies = []
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def run(collector, tmp_path):
    """Yield a function that signals the application while its handler runs, and returns its exit code and output."""
    address = f"127.0.0.1:{collector.server_port}"
    environment = {  # nothing is inherited, because a developer's variables may name real collectors
        "PATH": str(Path(os.environ["JMSCLIENT_TEST_TRACERS_PYTHON"]).parent),
        "PYTHONUNBUFFERED": "1",
        "DD_TRACE_AGENT_URL": f"http://{address}",
        "DD_DOGSTATSD_URL": f"udp://{address}",
        "DD_TRACE_WRITER_INTERVAL_SECONDS": "600",  # so that only the exit sends the trace
        **{f"DD_{feature}_ENABLED": "false" for feature in DDTRACE_FEATURES},
        "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{address}",
        "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
        "OTEL_EXPERIMENTAL_RESOURCE_DETECTORS": "otel",  # reads only the environment
    }
    processes = []

    def run(command, number=signal.SIGTERM, *, at_import="", at_start="pass", before_run="pass", **variables):
        (tmp_path / "app.py").write_text(APP.format(at_import=at_import, at_start=at_start, before_run=before_run))
        with (tmp_path / "output").open("wb") as file:
            processes.append(subprocess.Popen(command.split(), cwd=tmp_path, env=environment | variables, stdout=file, stderr=file))
        running = RunningCommand(processes[-1], tmp_path / "output")
        running.wait_for("started")
        running.wait_for("running")
        running.signal(number)
        return running.wait_for_exit(), running.text()

    yield run
    for process in processes:
        process.kill()
        process.wait()


def was_exported(collector, text):
    return any(text.encode() in body for body in collector.bodies)


@pytest.mark.parametrize(
    ("command", "setup"),
    [
        ("ddtrace-run python app.py", {}),
        ("ddtrace-run python app.py", {"DD_PROFILING_ENABLED": "true"}),
        ("ddtrace-run jmsclient run app:worker", {}),
        ("python app.py", {"at_import": "import ddtrace"}),
        ("python app.py", {"at_start": "import ddtrace"}),
    ],
    ids=["launcher", "profiler", "command", "import", "import in the lifespan"],
)
def test_sigterm_stops_gracefully_under_ddtrace_and_the_last_trace_is_sent(run, collector, command, setup):
    code, output = run(command, **setup)
    assert (code, "finished" in output, was_exported(collector, "last.order")) == (0, True, True), output


def test_ctrl_c_stops_gracefully_under_ddtrace(run, collector):
    _, output = run("ddtrace-run python app.py", signal.SIGINT)
    assert ("finished" in output, "KeyboardInterrupt" in output, was_exported(collector, "last.order")) == (True, True, True)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize("order", ["{}; import ddtrace", "import ddtrace; {}"], ids=["before", "after"])
def test_own_handler_runs_once_whether_it_precedes_or_follows_ddtraces(run, collector, order, number):
    code, output = run("python app.py", number, before_run=order.format(OWN_HANDLER.format(number.name)))
    assert (code, output.count("own handler"), "finished" in output) == (0, 1, True), output
    assert was_exported(collector, "last.order")


@pytest.mark.parametrize(
    "variables", [{}, {"OTEL_PYTHON_LOGGING_AUTO_INSTRUMENTATION_ENABLED": "true"}], ids=["instrumentation", "sdk"]
)
def test_info_lines_are_printed_and_exported_under_opentelemetry(run, collector, variables):
    code, output = run("opentelemetry-instrument jmsclient run app:worker", **variables)
    assert (code, output.count("INFO shop: booking"), output.count("runs orders")) == (0, 1, 1), output
    assert was_exported(collector, "booking")


@pytest.mark.parametrize(
    ("options", "setup"),
    [
        ("--log-level warning", {}),
        ("", {"at_import": "logging.root.setLevel('WARNING')"}),
        ("", {"at_start": "logging.basicConfig(level='ERROR')"}),
    ],
)
def test_chosen_level_wins_under_opentelemetry(run, options, setup):
    code, output = run(f"opentelemetry-instrument jmsclient run app:worker {options}", **setup)
    assert (code, "booking" in output) == (0, False), output


def test_level_alone_keeps_the_format_under_opentelemetry(run):
    command = "opentelemetry-instrument jmsclient run app:worker --log-format json"
    _, output = run(command, at_import="logging.basicConfig(level='INFO')")
    assert "booking" in [json.loads(line)["message"] for line in output.splitlines() if line.startswith("{")], output


@pytest.mark.parametrize(("root", "is_logged"), [({}, True), ({"level": "WARNING"}, False), ({"level": "ERROR"}, False)])
def test_level_of_django_wins_under_opentelemetry(run, tmp_path, root, is_logged):
    (tmp_path / "settings.py").write_text(f"LOGGING = { {'version': 1, 'root': root} }")
    (tmp_path / "manage.py").write_text("import django; django.setup()\nfrom jmsclient.cli.main import main; main()")
    code, output = run("opentelemetry-instrument python manage.py run app:worker", DJANGO_SETTINGS_MODULE="settings")
    assert (code, "booking" in output) == (0, is_logged), output
