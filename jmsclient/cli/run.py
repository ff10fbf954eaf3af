"""`jmsclient run MODULE:WORKER`: runs a worker until a signal stops it.

The command loads the worker and applies the flags. `jmsclient.worker.shutdown` handles the signals and chooses the exit code. With
`--workers` or `--reload`, this process becomes a parent whose children run the same command.
"""

from __future__ import annotations

import os
import sys
from functools import partial
from pathlib import Path

import click

from jmsclient.cli.config import overridden_by_code
from jmsclient.cli.config_checks import replaced_histories
from jmsclient.cli.loader import load_worker
from jmsclient.cli.logs import CommandLogging, json_line
from jmsclient.cli.run_http import TERMINAL_TOKEN_VARIABLE, serve_http
from jmsclient.cli.setting_options import flags_source, run_flags
from jmsclient.errors import importing_extra
from jmsclient.events import logger_of
from jmsclient.settings import read_settings, unknown_variables
from jmsclient.supervisor.assignment import Assignment, take_assignment
from jmsclient.supervisor.child import ChildCommand, terminate_on_stop_request
from jmsclient.supervisor.control import pass_to_parent
from jmsclient.supervisor.liveness import reporting_liveness
from jmsclient.supervisor.parent import Supervisor
from jmsclient.transport.registry import redirect
from jmsclient.worker import Worker
from jmsclient.worker.competing_triggers import competing_triggers
from jmsclient.worker.shutdown import run_with_signals
from jmsclient.worker.trigger_tables import TriggerTables
from jmsclient.worker.worker import config_of


@click.command(short_help="Run a worker until it is stopped.")
@click.argument("address", metavar="MODULE:WORKER")
@run_flags
@click.option("--reload", is_flag=True, help="Restart when a Python file or the settings file changes; for development.")
@click.option("--factory", is_flag=True, expose_value=False, help="Accepted as in uvicorn. A function is also called without it.")
def run(address: str, *, reload: bool, **flags: object) -> int:
    """Run the worker WORKER of the module MODULE, such as app:worker.

    WORKER may also be a function that returns the worker: app:create_worker, or "app:create_worker('eu')".
    Its arguments must be literals, and each process calls it.

    The first Ctrl-C or SIGTERM stops gracefully: running handlers finish, read-ahead messages are handled, other buffered
    messages return to the broker, and their counts are printed. The second stops at once (exit code 130) and leaves
    running messages unacknowledged. The third kills the process.
    """
    settings = read_settings().overridden_by(flags_source(flags))
    logs = CommandLogging(settings)
    if assignment := take_assignment():
        return _run_as_child(address, settings["app_dir"], flags, assignment, logs)
    # Build the command before importing the application, which may change the working directory and `sys.path`.
    command = _child_command(address, flags)
    if reload:
        logs.finish()
        return _run_reloading(command, settings["app_dir"])
    worker = _load(address, settings["app_dir"], flags, logs)
    for warning in (*unknown_variables(), *overridden_by_code(worker), *replaced_histories(worker)):
        logger_of("worker").warning("%s", warning)
    if config_of(worker).settings()["workers"] > 1:
        logs.finish()
        TriggerTables().refuse_misspelt(config_of(worker).definitions.values())  # a child has only some of the triggers
        for warning in competing_triggers(config_of(worker).declared()):
            logger_of("worker").warning("%s", warning)
        TriggerTables().log_unused_destinations(config_of(worker).definitions.values())
        with Supervisor(worker, command) as supervisor, serve_http(worker, supervisor):
            return supervisor.run()
    with serve_http(worker):
        return _run_in_process(worker)


def _load(address: str, app_dir: str, flags: dict[str, object], logs: CommandLogging) -> Worker:
    with terminate_on_stop_request():
        worker = load_worker(address, app_dir)
    logs.repair()
    config_of(worker).after_lifespan_start = logs.finish  # a lifespan may configure logging too
    config_of(worker).flags = flags_source(flags)
    return worker


def _run_in_process(worker: Worker) -> int:
    return run_with_signals(worker, json_line) if config_of(worker).settings()["log_format"] == "json" else run_with_signals(worker)


def _child_command(address: str, flags: dict[str, object]) -> ChildCommand:
    """Return the command line for a child process: the current command without `--reload`.

    The child has the working directory on its `sys.path` only if the parent does.
    """
    source = flags_source(flags)
    python = [sys.executable, *(f"-W{option}" for option in sys.warnoptions), *([] if os.getcwd() in sys.path else ["-P"])]
    arguments = [f"{source.origin(key)}={value}" for key, value in source.values.items()]
    return ChildCommand(arguments=(*python, "-m", "jmsclient", "run", address, *arguments), folder=os.getcwd())


def _run_reloading(command: ChildCommand, app_dir: str) -> int:
    with importing_extra("--reload", "reload"):
        from jmsclient.supervisor.reloader import Reloader
    from jmsclient.web.tokens import new_token

    return Reloader(command, {TERMINAL_TOKEN_VARIABLE: new_token()}).run(Path(app_dir))


def _run_as_child(address: str, app_dir: str, flags: dict[str, object], assignment: Assignment, logs: CommandLogging) -> int:
    for url, attach_url in assignment.urls.items():
        redirect(url, attach_url)
    worker = _load(address, app_dir, {**flags, "control": assignment.control_socket}, logs)
    config_of(worker).run_only(assignment.triggers, partial(pass_to_parent, assignment))
    config_of(worker).spare_triggers = assignment.spares
    with reporting_liveness(worker, assignment.liveness_file):
        return _run_and_serve_parent_queries(worker, assignment)


def _run_and_serve_parent_queries(worker: Worker, assignment: Assignment) -> int:
    if config_of(worker).settings()["http"] is None:
        return _run_in_process(worker)
    from jmsclient.supervisor.console import console_socket
    from jmsclient.web.health_source import WorkerHealthSource
    from jmsclient.web.supervisor_health import serve_health_to_parent

    with serve_health_to_parent(WorkerHealthSource(worker), assignment), console_socket(worker, assignment):
        return _run_in_process(worker)
