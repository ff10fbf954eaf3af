"""Enters a lane into its trigger's election, runs the election's steps on a thread, and ends them with the lane."""

from __future__ import annotations

import threading
from contextlib import suppress
from dataclasses import dataclass

from jmsclient.buffer.intake import Intake
from jmsclient.clock import Clock
from jmsclient.errors import ConnectionLostError, HistoryUnavailableError, JmsClientError
from jmsclient.history.trigger_records import TriggerRecord
from jmsclient.transport.contract import Receiver, ReceiverSpec, SourceStatus, Transport, TransportSession
from jmsclient.transport.failover import FailoverUrls
from jmsclient.transport.reconnect.session import PERMANENT_ERRORS
from jmsclient.transport.servers import broker_servers
from jmsclient.trigger.declaration.spec import Declaration
from jmsclient.trigger.election.eligibility import broker_keeps_order, group_property, source_obstacle
from jmsclient.trigger.election.gate import ConsumerGate
from jmsclient.trigger.election.lease_calls import LeaseCalls
from jmsclient.trigger.election.lease_client import LeaseClient
from jmsclient.trigger.election.lease_scope import LeaseScope
from jmsclient.trigger.election.lease_search import LeaseSearch
from jmsclient.trigger.election.notices import log_blocked, log_neighbour
from jmsclient.trigger.election.replica import Replica
from jmsclient.trigger.election.rules import may_start_active
from jmsclient.trigger.election.source import BROKER_TIMEOUT, SourceInspector
from jmsclient.trigger.election.workload import Workload
from jmsclient.trigger.pipeline.loop import Pipeline
from jmsclient.trigger.state.lane_group import LaneGroup

BLOCKED_INTERVAL = 2.0
"""Seconds between the attempts to open a consumer that the broker refuses for the moment."""
MIN_WAIT = 0.01
"""The fewest seconds between two periodic steps."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Candidate:
    """The worker's side of its triggers' elections. `owner` is the name of its process."""

    owner: str
    urls: FailoverUrls | None
    calls: LeaseCalls
    clock: Clock
    record: TriggerRecord | None
    """The trigger's record, if this is the lane that runs decided messages."""


class Election:
    """The election of one lane, which gives up its `session` to it. Call `open`, then `start`, and finally `close`."""

    def __init__(
        self,
        declaration: Declaration,
        candidate: Candidate,
        transport: Transport,
        session: TransportSession,
        spec: ReceiverSpec,
        intake: Intake,
        lane_group: LaneGroup,
    ) -> None:
        self.replica: Replica | None = None
        """This lane's part in the election. It stays None if `open` finds that the source needs or allows none."""
        self.obstacle: str | None = None
        """The reason why the source allows no election."""
        self.workload = Workload(declaration, intake, lane_group)
        self._declaration = declaration
        self._candidate = candidate
        self._clock = candidate.clock
        self._transport = transport
        self._spec = spec
        self._intake = intake
        self._standstills = lane_group.history_standstills
        self._broker_name = transport.peer.name
        self._wakeup = self._clock.wakeup()
        self._source = SourceInspector(transport, spec, self._clock)
        self.gate = ConsumerGate(transport, session, spec, intake, self._wakeup.wake)
        self._is_closing = False
        self._is_blocked = False  # whether the broker has refused the last step's request
        self._reported_neighbours: set[tuple[str, str | None]] = set()
        self._close_error: JmsClientError | None = None
        self._thread = threading.Thread(target=self._run, name=f"jmsclient-{declaration.name}-election", daemon=True)

    @property
    def is_standby(self) -> bool:
        """Whether the lane leaves all messages to another replica."""
        return self.replica is not None and self.replica.role == "standby"

    def open(self, deadline: float | None) -> Receiver:
        """Return the lane's receiver: the gate, or else a plain consumer. Raises the errors of `TransportSession.open_receiver`.

        Even a standby opens a consumer, so that a wrong name or a missing right fails the start. The lease is read before the
        consumers are counted, so a holder that opens its consumer in between has changed the lease, and keeps it.
        """
        client = self._new_client()
        with suppress(HistoryUnavailableError):
            client.read()
        status = self._source.describe(deadline)
        consumers = self._source.rivals(status)
        client.heeds_groups = status is None or self._group_property(status) is not None
        is_count_doubtful = self._source.is_count_doubtful or client.is_holder_remote
        may_lead = client.outage is None and may_start_active(
            client.watch, consumers, has_exited=client.has_holder_exited, is_count_doubtful=is_count_doubtful
        )
        is_trial = not may_lead and status is not None and status.needs_consumers is False
        consumer = self.gate.open_consumer(deadline, is_trial=is_trial)
        status = status or self._source.describe(deadline) or SourceStatus(needs_consumers=None)  # the consumer has created it
        if consumer.is_stream or not self._is_possible(status, deadline):
            return self.gate.end_trial(deadline) if is_trial else consumer
        keeps_consumer = status.needs_consumers is None
        name = self._declaration.name
        self._candidate.calls.elections.add(name)
        self.workload.group_property = self._group_property(status)
        client.heeds_groups = self.workload.group_property is not None
        self.replica = Replica(name, client, self.gate, self._source, self.workload, self._clock, keeps_consumer=keeps_consumer)
        self.replica.begin(consumers, may_lead=may_lead)
        self._warn_of_neighbours(client.search)
        return self.gate

    def _group_property(self, status: SourceStatus) -> str | None:
        return group_property(self._transport.capabilities.order_property, keeps_groups=status.keeps_groups)

    def _is_possible(self, status: SourceStatus, deadline: float | None) -> bool:
        """Return whether the source needs and allows an election, and set `obstacle` if it only needs one."""
        if broker_keeps_order(self._declaration, self._transport.capabilities.order_property, keeps_groups=status.keeps_groups):
            return False
        can_watch = self._source.counts_all or self._source.can_browse(self.gate.session(deadline))
        self.obstacle = source_obstacle(status, can_watch=can_watch)
        return self.obstacle is None

    def _new_client(self) -> LeaseClient:
        candidate = self._candidate
        search = LeaseSearch(self._lease_scope(), candidate.calls, self._count_consumers, self._clock)
        client = LeaseClient(search, candidate.owner, candidate.calls, self._clock)
        client.heeds_groups = self.workload.group_property is not None
        return client

    def _lease_scope(self) -> LeaseScope:
        spec, urls = self._spec, self._candidate.urls
        scope = LeaseScope(self._declaration.name, [], self._broker_name, spec.destination.address, spec.name, spec.selector)
        scope = scope._replace(instance=self._transport.peer.instance)
        if urls is None:
            return scope
        if self._transport.in_process and not any("store" in endpoint.parameters for endpoint in urls.endpoints):
            return scope._replace(servers=broker_servers(urls), process=self._candidate.owner)
        return scope._replace(servers=broker_servers(urls) or sorted(map(str, urls.endpoints)))

    def _count_consumers(self) -> int | None:
        return self._source.rivals(self._source.describe(self._clock.deadline(BROKER_TIMEOUT)))

    def _warn_of_neighbours(self, search: LeaseSearch) -> None:
        for scope in search.neighbours:
            if (scope.trigger, scope.selector) not in self._reported_neighbours:
                self._reported_neighbours.add((scope.trigger, scope.selector))
                log_neighbour(search.own, scope)

    def start(self, pipeline: Pipeline) -> None:
        """Start renewing or watching the lease."""
        self.workload.pipeline = pipeline
        self._thread.start()

    def close(self, deadline: float | None) -> None:
        """Close the session, which returns the unsettled messages, and then end the lease. Idempotent. Raises JmsClientError."""
        self._is_closing = True
        self._wakeup.wake()
        if self._thread.ident is None:
            self._finish(deadline)
        else:
            self._thread.join(self._clock.remaining(deadline))
        error, self._close_error = self._close_error, None
        if error is not None:
            raise error

    # -- the election's thread ----------------------------------------------------------------------------------------

    def _run(self) -> None:
        """Take steps until the lane ends. Then hand over at once, because the worker may still wait for a slower trigger."""
        replica = self.replica
        assert replica is not None
        try:
            while self._wait_for_step(BLOCKED_INTERVAL if self._is_blocked else replica.interval):
                self._step(replica)
        except Exception as error:  # noqa: BLE001  # the pipeline fails with this error
            self._intake.closed(error)
            while self._wait_for_step(BROKER_TIMEOUT):
                pass
        self._standstills.pop(self, None)
        self._finish(self._clock.deadline(BROKER_TIMEOUT))

    def _wait_for_step(self, interval: float) -> bool:
        """Wait for a multiple of `interval`, at which the other triggers wake too. Return False once the lane has ended."""
        if not self._has_ended:
            self._wakeup.wait(MIN_WAIT + interval - (self._clock.monotonic() + MIN_WAIT) % interval)
        return not self._has_ended

    @property
    def _has_ended(self) -> bool:
        return self._is_closing or self.gate.is_closed

    def _step(self, replica: Replica) -> None:
        try:
            if self._transport.peer.name != self._broker_name:
                self._broker_name = self._transport.peer.name
                replica.restart(self._new_client())
            replica.client.search.note_broker(self._transport.peer.instance)
            replica.step()
            self._warn_of_neighbours(replica.client.search)
        except (HistoryUnavailableError, ConnectionLostError):  # both are reported elsewhere, and the next step tries again
            pass
        except PERMANENT_ERRORS:
            raise
        except JmsClientError as error:
            if not self._is_blocked and not self._has_ended:
                log_blocked(self._declaration.name, error)
            self._is_blocked = True
        else:
            self._is_blocked = False
        if (record := self._candidate.record) is not None:
            record.note_standby(has_remote_holder=self.is_standby and replica.client.is_holder_remote)
        if (outage := replica.client.outage) is not None and self.gate.present is None:
            self._standstills[self] = outage  # a replica that consumes reports the outage when a message meets it
        else:
            self._standstills.pop(self, None)

    def _finish(self, deadline: float | None) -> None:
        try:
            has_returned_messages = self.gate.close_session(deadline)
        except JmsClientError as error:
            self._close_error = error
            return
        if has_returned_messages and self.replica is not None and self.replica.client.outage is None:
            with suppress(JmsClientError):  # a standby then takes over as after a crash
                self.replica.release()
