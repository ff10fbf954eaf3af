"""A worker: connects, runs the pipelines of the triggers that were declared on it, and stops them gently.

It installs no signal handlers (the command line does, see `shutdown`) and its threads are named and joined. `trigger`,
`start` and `run` belong to one thread; `stop` may be called from any, and `request_stop` also from a signal handler.
Source: rules TR-28, TR-45, TR-72, RA-16.
"""

from __future__ import annotations

import logging
import math
import os
import threading
import time
import warnings
from _thread import get_ident
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, ExitStack
from dataclasses import dataclass, replace
from functools import cached_property, partial
from types import EllipsisType, TracebackType
from typing import Any, Self, Unpack

from jmsclient.clock import SYSTEM_CLOCK, Clock
from jmsclient.concurrency.event_loops import ApplicationLoop
from jmsclient.errors import (
    ConfigurationError,
    ConnectionLostError,
    HistorySetupError,
    HistoryUnavailableError,
    IllegalStateError,
    JmsClientError,
)
from jmsclient.events import emit, logger_of
from jmsclient.exporters.journal import SharedJournal
from jmsclient.history.contract import DocumentHistory
from jmsclient.history.outbox import APPLICATION, OutboxStore
from jmsclient.history.owner import this_process
from jmsclient.history.registry import open_history
from jmsclient.jms.connection import Connection, default_url
from jmsclient.options import (
    ConnectionOptions,
    WorkerOptions,
    key_part,
    seconds,
)
from jmsclient.outbox import Outbox
from jmsclient.outbox.relay import NO_BROKER, STOP_TIMEOUT, Relay
from jmsclient.settings import LayeredSettings, SettingsSource, read_settings
from jmsclient.transport.contract import Transport
from jmsclient.transport.failover import FailoverUrls
from jmsclient.transport.registry import parse_places
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.execution.watchdog import InlineWatchdog
from jmsclient.trigger.middleware import Middleware, checked_middleware
from jmsclient.trigger.pipeline.shutdown import GRACE, TriggerReport
from jmsclient.trigger.running import RunningTrigger, TriggerState
from jmsclient.worker.async_host import HostedRun
from jmsclient.worker.connector import Connector, StoppedEarly
from jmsclient.worker.control import answer
from jmsclient.worker.control_socket import ControlSocket
from jmsclient.worker.definition import TriggerDefinition
from jmsclient.worker.heartbeat import Heartbeat
from jmsclient.worker.isolation import DeclaredTrigger, Surroundings, isolated
from jmsclient.worker.lifespan import AsyncLifespan
from jmsclient.worker.registry import TriggerRegistry, check_history
from jmsclient.worker.relays import Relays
from jmsclient.worker.router import TriggerCollection
from jmsclient.worker.status import OperatorRequest
from jmsclient.worker.trigger_tables import TriggerTables


@dataclass(frozen=True, slots=True)
class StopReport:
    """The result of stopping a worker."""

    triggers: tuple[TriggerReport, ...]
    """For each trigger, the numbers of `finished`, `released`, `discarded` and `unfinished` messages."""
    errors: tuple[BaseException, ...] = ()
    """The errors that ended a trigger or occurred during the stop."""

    @property
    def clean(self) -> bool:
        """Whether all handlers finished within the grace period and nothing failed."""
        return not self.errors and not any(one.unfinished or one.cut_short for one in self.triggers)

    def lines(self) -> list[str]:
        """Format the report for display.

        Returns:
            One line per trigger.
        """
        return [
            f"{one.trigger}: {one.finished} finished, {one.released} given back, {one.discarded} discarded, "
            f"{one.unfinished} unfinished during shutdown"
            for one in self.triggers
        ]


class CurrentRun:
    """One `run` under way: whose thread it is, and what its stop came to, for others that wait for it."""

    def __init__(self, clock: Clock) -> None:
        self.thread = get_ident()
        self.ended = clock.bell()
        self.report = StopReport(())

    def wait(self) -> StopReport:
        self.ended.wait()
        self.ended.ring()  # for whoever else waits
        return self.report


class Triggers(dict[str, RunningTrigger]):
    """The triggers that run, by name; empty while the worker does not run."""

    def __missing__(self, name: str) -> RunningTrigger:
        there = f"available triggers are {', '.join(map(repr, self))}" if self else "the worker is not running"
        raise KeyError(f"no trigger is named {name!r}: {there}; a trigger without name= is named after its destination")


class Worker(TriggerCollection):
    """Runs triggers on one broker connection.

    Call `run` in a standalone program, or use `with worker:` or `async with worker:` inside an application. Omitted settings
    are read from the environment or the settings file at the start.

    Args:
        url: The broker URL, as for `connect`.
        name: The worker's namespace in the history.
        history: A history URL or object. None disables duplicate detection regardless of the settings.
        grace: Seconds that handlers get when the worker stops. Default: 30, but no limit for read ahead messages, which the
            broker cannot redeliver.
        lifespan: Takes the worker and returns a plain or async context manager that is entered around the run.
        middleware: Runs around every handler, the first outermost.
        outbox: An application `Outbox` whose messages the worker relays.
        options: Less common settings.

    Raises:
        ConfigurationError: An argument is invalid.
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        name: str | None = None,
        history: str | DocumentHistory | EllipsisType | None = ...,
        grace: float | None = None,
        lifespan: Callable[[Worker], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]] | None = None,
        middleware: Sequence[Middleware] = (),
        outbox: Outbox | None = None,
        options: WorkerOptions | None = None,
    ) -> None:
        seconds("grace", grace, none=True)
        if name is not None:
            key_part("name", name)
        check_history(None if history is ... else history)
        if not isinstance(options, WorkerOptions | None):
            raise ConfigurationError(f"options=<{type(options).__name__}>: expected WorkerOptions(…) or None")
        if not isinstance(outbox, Outbox | None):
            raise ConfigurationError(f"outbox=<{type(outbox).__name__}>: expected Outbox(…); outbox=True is a setting of a trigger")
        self.outbox = outbox
        self.relays = Relays()
        """The running outbox relays by trigger name. That of `outbox` has the empty name."""
        self.url = url
        self._given_name = name
        self.grace = grace
        self.options = options or WorkerOptions()
        self.middleware = list(checked_middleware(middleware))
        """The middleware of all triggers. Changes apply at the next start."""
        self.triggers = Triggers()
        """The `RunningTrigger` objects by name."""
        self.started = 0.0
        """When the worker was last started, by `time.monotonic`."""
        self._registry = TriggerRegistry()
        self._first_states: Mapping[str, TriggerState] = {}
        self._on_request: Callable[[OperatorRequest], None] = lambda _: None
        self._history = history
        self._flags = SettingsSource({}, str)
        self._read_settings: Callable[[], LayeredSettings] = read_settings
        self._grace = grace  # as the settings had it at the start: a signal handler must read no file
        self._lifespan = lifespan
        self._clock: Clock = SYSTEM_CLOCK
        self._opened: dict[tuple[str, float], DocumentHistory] = {}
        self._process = os.getpid()
        self._transport: Transport | None = None
        self._connector: Connector | None = None
        self._journal: SharedJournal | None = None
        self._control: ControlSocket | None = None
        self._heartbeat: Heartbeat | None = None
        self._living: AbstractContextManager[Any] | None = None
        self._bell = self._clock.bell()
        self._watchdog = InlineWatchdog(name or "default", self._clock)  # replaced at the start
        self._stop_graces: list[float] = []  # appended to only, so that a signal on top of a stop cannot be overwritten
        self._lost: Exception | None = None
        self._current_run: CurrentRun | None = None
        self._hosted: HostedRun | None = None
        self._stopping = False

    @cached_property
    def name(self) -> str:
        """The worker's namespace in the history: the argument `name`, else the setting `namespace` as it is at first use."""
        name: str = self._given_name or self.settings()["namespace"]
        key_part("namespace", name)
        return name

    def run_only(self, triggers: Mapping[str, TriggerState], on_request: Callable[[OperatorRequest], None]) -> None:
        """For a child of `--workers` (not for applications): forget all other triggers, and have these begin in these states.
        `on_request` hears what consoles ask through the history. Raises ConfigurationError where a trigger is not declared."""
        self._registry.keep_only(triggers)
        self._first_states = triggers
        self._on_request = on_request

    def override(
        self,
        flags: SettingsSource | None = None,
        *,
        url: str | None = None,
        concurrency: int | None = None,
        control: str | None = None,
    ) -> None:
        """Override the module's settings. Call this before `start`. None changes nothing.

        Args:
            flags: The flags of the command line (not for applications).
            url: Deprecated: use `Worker(url)`.
            concurrency: Deprecated: use `trigger(concurrency=…)`. Applies to all triggers declared so far.
            control: Deprecated: use `WorkerOptions(control=…)`.
        """
        if flags is not None:
            self._flags = flags
        if (url, concurrency, control) != (None, None, None):
            advice = "pass these settings to Worker, trigger and WorkerOptions"
            warnings.warn(
                f"Worker.override(url=, concurrency=, control=) is deprecated: {advice}", DeprecationWarning, stacklevel=2
            )
        if url is not None:
            self.url = url
        if control is not None:
            self.options = replace(self.options, control=control)
        if concurrency is not None:
            definitions = self._registry.definitions
            for name, definition in definitions.items():
                definitions[name] = definition.with_settings(concurrency=concurrency)

    def settings(self, trigger: str | None = None) -> LayeredSettings:
        """The settings of the worker or of one trigger as they hold now (not for applications). Raises ConfigurationError."""
        options = self.options
        given = {"url": self.url, "namespace": self._given_name, "grace": self.grace, "password": options.password}
        paths = {"journal": options.journal, "control": options.control}
        said: dict[str, object] = {name: value for name, value in (given | paths).items() if value not in (None, "")}
        if self._history is not ...:
            said["history"] = self._history
        settings, module = self._read_settings(), SettingsSource(said, lambda _: "the module")
        if trigger is None:
            return settings.below(module).below(self._flags)
        table = TriggerTables().source(self.definitions[trigger])
        return settings.below(table).below(module).below(self._flags).below(self._registry.settings_of(trigger, self._flags))

    @property
    def definitions(self) -> Mapping[str, TriggerDefinition]:
        """The triggers by name, as the code declares them (not for applications)."""
        return self._registry.definitions

    def declared(self) -> dict[str, dict[str, Any]]:
        """What `Declaration` takes for each trigger, by name, with the settings filled in and no history opened (not for
        applications). Raises ConfigurationError."""
        tables = TriggerTables()
        return {name: self._configured(name, tables).arguments() for name in self._registry.definitions}

    def isolated(self, **surroundings: Unpack[Surroundings]) -> AbstractContextManager[tuple[DeclaredTrigger, ...]]:
        """For tests (not for applications): while the block lasts, the worker starts in these surroundings and not in its own."""
        return isolated(self, surroundings)

    @property
    def transport(self) -> Transport | None:
        """The worker's connection (not for applications); None: it has not reached its provider yet, or has stopped."""
        return self._transport

    @property
    def connect_failure(self) -> str | None:
        """Why connecting to the broker keeps failing, or None. Thread-safe."""
        transport, connector = self._transport, self._connector
        if transport is not None:
            return transport.reconnect_failure()
        return None if connector is None or self.stopping else connector.failures.reason

    @property
    def connected(self) -> bool:
        """Whether the worker is connected to its broker. Thread-safe and non-blocking."""
        transport = self._transport
        try:
            if transport is not None:
                transport.ready(self._clock.monotonic())
        except JmsClientError:
            return False
        return transport is not None

    def connect_beside(self) -> Connection:
        """For the console (not for applications): another connection to the worker's provider, as its user but without its client
        id. Raises what `connect` does."""
        return Connection(self._places(None), start=True, request_timeout=self.options.request_timeout, options=ConnectionOptions())

    @property
    def starting(self) -> bool:
        """True until all declared triggers have started."""
        return len(self.triggers) < len(self._registry.definitions)

    @property
    def stopping(self) -> bool:
        """True from a `request_stop` until the next start."""
        return self._stopping

    # -- running ----------------------------------------------------------------------------------------------------

    @property
    def running(self) -> bool:
        """True from start to stop, including while the worker waits for its broker. Thread-safe."""
        return self._transport is not None or self._current_run is not None

    def start(self) -> None:
        """Connect, open the histories and start all triggers.

        Unlike `run`, this tries each broker URL only once. Errors from the lifespan propagate. A failed start leaves nothing
        open.

        Raises:
            ConfigurationError: A setting is invalid.
            StoreError: A store file is unusable.
            ConnectionLostError: The broker is unreachable.
        """
        self._start(patient=False)

    def _start(self, *, patient: bool, listening: Callable[[], object] | None = None) -> None:
        self._forget_if_forked()
        if self.running:
            raise IllegalStateError("the worker is already running")
        if not self._registry.definitions:
            raise ConfigurationError("the worker has no trigger: decorate a function with @worker.trigger(destination)")
        settings = self.settings()
        self._grace = settings["grace"]
        self.started = time.monotonic()
        self._lost = None
        self._stopping = False
        self._stop_graces = []
        self._bell = self._clock.bell()
        self._watchdog = InlineWatchdog(self.name, self._clock)
        if listening is not None:
            listening()
        if settings["journal"] is not None:
            self._journal = SharedJournal(settings["journal"])
            self._journal.start()
        try:
            declarations = self._declarations()
            self._transport = self._connect(patient=patient)
            if (loop := self._enter_lifespan(patient=patient)) is not None:
                declarations = [replace(declaration, loop=loop) for declaration in declarations]
            for history in {id(one.history): one.history for one in declarations if one.history is not None}.values():
                if patient and self._stopping:  # each may wait for a server that does not answer
                    raise StoppedEarly
                self._look_at(history, strict=any(one.options.strict for one in declarations if one.history is history))
            durable = (one.outbox and one.history is not None and one.history.durable for one in declarations)
            if not settings["url"] and (self.outbox is not None or any(durable)):
                raise ConfigurationError(NO_BROKER)
            if self.outbox is not None:
                self._start_relay(self.outbox.store, APPLICATION)
            for declaration in declarations:
                if patient and self._stopping:
                    raise StoppedEarly
                self.triggers[declaration.name] = RunningTrigger.start(
                    self._with_relay(declaration),
                    self._transport,
                    worker=this_process(),
                    clock=self._clock,
                    on_failed=self._bell.ring,
                    on_recovered=partial(self._recovered, declaration.monitor),
                    request_timeout=self.options.request_timeout,
                    watchdog=self._watchdog,
                    default_read_ahead=self.options.default_read_ahead,
                    state=self._first_states.get(declaration.name, "enabled"),
                )
            if settings["control"] is not None:
                self._control = ControlSocket(settings["control"], partial(answer, self))
                self._control.start()
            if self._clock is SYSTEM_CLOCK:  # a heartbeat goes by the real time, which a test with its own clock has not
                self._heartbeat = Heartbeat(self, self.options.heartbeat_interval, self._on_request)
        except BaseException:
            self._close(0.0)
            self._stop_journal()
            raise
        emit("worker", "started", f"worker {self.name!r} runs {', '.join(self.triggers)}", worker=self.name)

    def stop(self, timeout: float | None = None) -> StopReport:
        """Stop gracefully: finish running handlers, release buffered messages and close everything. Idempotent.

        Read ahead messages are handled first, because the broker cannot redeliver them. Any left at the timeout are logged. If
        another thread is in `run`, this waits for it. An interruption such as KeyboardInterrupt ends the wait and propagates
        after the cleanup.

        Args:
            timeout: Seconds that handlers get. Default: the worker's `grace`.

        Returns:
            What happened to each trigger's messages.

        Raises:
            IllegalStateError: The call came from one of the worker's handlers or their event loop. Use `request_stop` there.
        """
        self._forget_if_forked()
        hosted = self._hosted
        if hosted is not None and hosted.loop.thread is threading.current_thread():
            raise IllegalStateError("stop() would block the handlers' event loop: leave `async with`, or call request_stop()")
        if any(running.inside for running in list(self.triggers.values())):
            raise IllegalStateError("stop() waits for running handlers, so a handler cannot call it: call request_stop()")
        run = self._current_run
        if run is not None and run.thread != get_ident():
            self.request_stop(timeout)
            return run.wait()
        try:
            report = self._close(timeout)
            for line in report.lines():
                emit("worker", "stopped", line, level=logging.DEBUG, worker=self.name)
        except BaseException:
            self._close(0.0)
            raise
        finally:
            self._stop_journal()
        if run is not None:
            run.report = report
        return report

    def run(self) -> StopReport:
        """Start the worker, block until `request_stop`, and stop it.

        An unreachable broker is retried according to `reconnect`. Permanent errors, such as a wrong password, are raised at
        once. An exception such as KeyboardInterrupt stops the worker gracefully and propagates.

        Returns:
            What happened to each trigger's messages during the stop.

        Raises:
            ConnectionLostError: The connection is permanently lost.
            JmsClientError: As for `start`.
        """
        return self.run_listening(lambda: None)

    def run_listening(self, listening: Callable[[], object]) -> StopReport:
        """`run` (not for applications); calls `listening` once a `request_stop` counts: one that came before is forgotten."""
        run = CurrentRun(self._clock)

        def heard() -> None:
            self._current_run = run
            listening()

        try:
            return self._run(heard)
        finally:
            if self._current_run is run:  # else it was refused, and another goes on
                self._current_run = None
            run.ended.ring()

    def _run(self, listening: Callable[[], object]) -> StopReport:
        try:
            self._start(patient=True, listening=listening)
        except StoppedEarly:
            return StopReport((), ())
        try:
            self._let_application_in()
            self.wait()
        except BaseException:  # such as Ctrl-C in a program of one's own
            self.stop(min(self._stop_graces, default=None))
            raise
        report = self.stop(min(self._stop_graces, default=None))
        if self._lost is not None:
            raise self._lost
        return report

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until a stop is requested or the connection is permanently lost.

        Args:
            timeout: Seconds to wait; None waits forever.

        Returns:
            False if the timeout expired.
        """
        return self._bell.wait(timeout)

    def request_stop(self, grace: float | None = None) -> None:
        """Ask the worker to stop, without waiting. Safe in any thread and in signal handlers.

        Args:
            grace: Seconds that handlers get, by default the worker's `grace`. A later call can shorten it. 0 discards read
                ahead messages.
        """
        self._stopping = True
        if grace is not None:
            self._stop_graces.append(grace)
        connector = self._connector
        if connector is not None:
            connector.stop()
        self._stop_triggers(grace)
        self._bell.ring()

    def _stop_triggers(self, grace: float | None) -> None:
        grace = self._grace if grace is None else grace
        deadline = self._clock.deadline(GRACE if grace is None else grace)
        for running in list(self.triggers.values()):
            running.stop(deadline, patient=grace is None)

    def lost(self, error: Exception) -> None:
        """The transport's listener (not for applications): the provider is gone."""
        self._lost = error if isinstance(error, ConnectionLostError) else ConnectionLostError(str(error))
        self._bell.ring()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.stop()

    # -- in an asyncio application ----------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        """Start, with `async def` handlers on the running loop and in a copy of the present context. A provider that is away is
        waited for as by `run`, while the application goes on. Raises what waiting does not mend, such as ConfigurationError."""
        self._forget_if_forked()
        if self.running or self._hosted is not None:
            raise IllegalStateError("the worker is already running; to test an application that starts it, use jms.isolate(worker)")
        self._hosted = HostedRun(self.name, self._run_hosted, self.request_stop)
        try:
            await self._hosted.enter()
        except BaseException:
            self._hosted = None
            raise
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        """Stop as `stop` does, while the loop goes on; a cancellation meanwhile ends the grace period. Raises what has ended the
        worker, unless `wait_stopped` has raised that or the block raises itself."""
        assert self._hosted is not None
        try:
            await self._hosted.leave()
            if error is None:
                await self._hosted.wait()
        finally:
            self._hosted = None

    async def wait_stopped(self) -> None:
        """Wait inside `async with worker` until the worker stops, and raise the error that stopped it, if any.

        Raises:
            ConnectionLostError: The connection is permanently lost.
            IllegalStateError: The call is outside the block.
        """
        if self._hosted is None:
            raise IllegalStateError("wait_stopped() belongs inside `async with worker:`")
        await self._hosted.wait()

    def _run_hosted(self, listening: Callable[[], object]) -> None:
        if errors := self.run_listening(listening).errors:
            raise errors[0]

    def _let_application_in(self) -> None:
        if self._hosted is not None:
            self._hosted.let_in()

    # -- inside -----------------------------------------------------------------------------------------------------

    def _enter_lifespan(self, *, patient: bool) -> ApplicationLoop | None:
        """Enter the lifespan, and return its event loop if it is async."""
        if self._lifespan is None:
            return None
        context = self._lifespan(self)
        if isinstance(context, AbstractContextManager):
            context.__enter__()
            self._living = context
            return None
        if not isinstance(context, AbstractAsyncContextManager):
            raise ConfigurationError(
                f"lifespan returned {context!r}: expected a context manager; add @contextmanager or @asynccontextmanager to it"
            )
        host, wakeup = None if self._hosted is None else self._hosted.loop, self._bell
        lifespan = AsyncLifespan(self.name, context, host, lambda: patient and self._stopping)
        loop = lifespan.__enter__()
        self._living = lifespan
        lifespan.ended.add_done_callback(lambda _: wakeup.ring())
        return loop

    def _configured(self, name: str, tables: TriggerTables) -> TriggerDefinition:
        """Return a trigger's definition with flags, environment and settings file applied."""
        settings = self.settings(name)
        return tables.apply(self.definitions[name]).with_settings(history=settings["history"], concurrency=settings["concurrency"])

    def _declarations(self) -> list[Declaration]:
        tables, declarations = TriggerTables(), []
        if not self._first_states:  # a child of `--workers` has only some of the triggers
            for warning in tables.unmatched(self.definitions.values()):
                logger_of("worker").warning("%s", warning)
        for name, definition in self.definitions.items():
            with tables.citing_origins(definition):
                declarations.append(self._declaration(name, tables))
        return declarations

    def _declaration(self, name: str, tables: TriggerTables) -> Declaration:
        definition, destinations = self._configured(name, tables), tables.destinations
        options = definition.settings["options"]
        assert options is not None
        history = self._open(definition.settings["history"], options.operation_timeout)
        middleware = checked_middleware([*self.middleware, *definition.settings.get("middleware", ())])
        return Declaration(
            **definition.with_settings(history=history, middleware=middleware).arguments(),
            destination_settings=destinations,
            buffers={destinations.resolve(one): destinations.options(one) for one in self.definitions[name].destinations},
            loop=None if self._hosted is None else self._hosted.loop,
        )

    def _with_relay(self, declaration: Declaration) -> Declaration:
        if not declaration.outbox or declaration.history is None or declaration.history.outbox is None:
            return declaration
        return replace(declaration, relay=self._start_relay(declaration.history.outbox, declaration.name))

    def _start_relay(self, store: OutboxStore, trigger: str) -> Relay:
        assert self._transport is not None
        return self.relays.start(store, trigger, self._transport, self._clock, self._bell.ring)

    def _open(self, history: str | DocumentHistory | None, operation_timeout: float) -> DocumentHistory | None:
        """One history object a URL and time limit; an object given is the caller's and is not closed."""
        if not isinstance(history, str):
            return history
        key = (history, 0.0 if history.startswith("memory:") else operation_timeout)  # one memory, whatever the limit
        if key not in self._opened:
            self._opened[key] = open_history(history, namespace=self.name, operation_timeout=operation_timeout)
        return self._opened[key]

    def _recovered(self, monitor: Callable[[], bool] | None) -> None:
        """A monitor said True, on some pipeline's thread: every trigger that shares it resumes (TR-60)."""
        for running in list(self.triggers.values()):
            if running.declaration.monitor == monitor:
                running.resume("monitor")

    def _stop_journal(self) -> None:
        journal, self._journal = self._journal, None
        if journal is not None:
            journal.stop()

    def _places(self, client_id: str | None) -> FailoverUrls:
        url, options = self.settings()["url"] or default_url(), self.options
        return parse_places(url, username=options.username, password=options.password, client_id=client_id, clock=self._clock)

    def _connect(self, *, patient: bool) -> Transport:
        options = self.options
        places = self._places(options.client_id)
        self._connector = Connector(places, self, clock=self._clock, timeout=options.request_timeout, name=self.name)
        if self._stopping:
            raise StoppedEarly
        return self._connector.patiently(self._let_application_in) if patient else self._connector.once()

    def _look_at(self, history: DocumentHistory, *, strict: bool) -> None:
        """Tell at once what would else be found out with the first message, such as a wrong password. Once a history, however many
        triggers it has, for one that does not answer is waited for. `strict`: one of them is; then it has to know that."""
        try:
            history.lookup_many("probe", [("probe", "probe")])
        except HistoryUnavailableError as error:
            text = (
                f"worker {self.name!r}: {error}; "
                "until the history is available, messages wait or follow the history_unavailable setting"
            )
            emit("worker", "history_not_there", text, level=logging.WARNING, worker=self.name)
            if not strict and not isinstance(error, HistorySetupError):
                return  # it checks itself when it answers
        history.check(strict=strict)

    def _close(self, grace: float | None) -> StopReport:
        control, self._control = self._control, None
        if control is not None:
            control.stop()
        self._stop_triggers(grace)
        began = self._clock.monotonic()
        running = list(self.triggers.values())
        reports = tuple(one.join() for one in running)  # an exception that strikes here leaves all of it to be closed again
        self._watchdog.stop()
        heartbeat, self._heartbeat = self._heartbeat, None
        if heartbeat is not None:
            heartbeat.stop()
        errors = tuple(error for one in running if (error := one.error) is not None)
        limit = min(one for one in (self._grace if grace is None else grace, *self._stop_graces, math.inf) if one is not None)
        errors += self.relays.stop(0.0 if errors else min(STOP_TIMEOUT, began + limit - self._clock.monotonic()), self._clock)
        self.triggers = Triggers()
        with ExitStack() as left:  # the last first; what one raises keeps no other open
            opened, self._opened = self._opened, {}
            for history in opened.values():
                left.callback(history.close)
            transport, self._transport = self._transport, None
            if transport is not None:
                left.callback(transport.close, self._clock.monotonic() + 5.0)
            living, self._living = self._living, None
            if living is not None:
                left.callback(living.__exit__, None, None, None)
        return StopReport(reports, errors)

    def _forget_if_forked(self) -> None:
        """In a fork's child there is none of the parent's threads, which would be waited for without an end, and all that it has
        open is the parent's."""
        if self._process == os.getpid():
            return
        self._process = os.getpid()
        self.triggers = Triggers()
        self._transport = self._journal = self._control = self._heartbeat = self._living = self._current_run = self._hosted = None
        self._opened = {}
        self.relays = Relays()
        self._watchdog = InlineWatchdog(self.name, self._clock)
