"""Carries out the incidents of a liveness schedule's plan."""

from __future__ import annotations

import math
from functools import partial

from tests.scenarios.simulation.host import Host
from tests.scenarios.simulation.liveness.carrier import CLIENT_TIMEOUT
from tests.scenarios.simulation.liveness.idle_time import sleep_until
from tests.scenarios.simulation.liveness.plan import Disruption, Incident
from tests.scenarios.simulation.liveness.site import Site
from tests.scenarios.simulation.scheduler import Process

GRACE = 30.0
MAX_NOTICE_DELAY = 20.0
"""The most seconds that one end of a broken connection takes to notice that."""
MAX_STUTTER, MAX_STALL = 0.4, 4.0
SUPERVISOR_INTERVAL = 10.0


def play_incident(site: Site, incident: Incident) -> None:
    """Cause the incident's faults, and return when the last has ended."""
    scheduler = site.world.scheduler
    began = scheduler.now
    site.world.log("INCIDENT", incident)
    _begin_outage(site, incident)
    ends = [began + incident.seconds]
    for disruption in incident.disruptions:
        sleep_until(scheduler, began + disruption.at)
        ends.append(scheduler.now + _disrupt(site, disruption))
        site.disturbed_until = max(site.disturbed_until, ends[-1])
    sleep_until(scheduler, ends[0])
    site.carrier.end_outage()
    scheduler.sleep(max(CLIENT_TIMEOUT * (incident.outage == "hangs"), max(ends) - scheduler.now, 0.0))
    while any(host.pending_commands for host in site.hosts):
        scheduler.sleep(1.0)
    if incident.disruptions or site.disturbed_until == math.inf:
        site.disturbed_until = scheduler.now
    site.world.log("INCIDENT ends")


def supervise(site: Site) -> None:
    """Replace each process that has ended by itself, as a platform does. Never returns."""
    while True:
        site.world.scheduler.sleep(SUPERVISOR_INTERVAL)
        for host in site.hosts:
            if host.has_given_up_reconnecting:
                host.command(partial(host.restart, GRACE))


def slow_down(site: Site, host: Host, seconds: float) -> None:
    """Starve the host of processor time, so that it runs only for moments."""
    world = site.world
    end = world.scheduler.now + seconds

    def stutter() -> None:
        while world.scheduler.now < end:
            pause = world.random.uniform(0, MAX_STUTTER)
            host.process.frozen_until = max(host.process.frozen_until, world.scheduler.now + pause)
            world.scheduler.sleep(pause + world.latency())

    world.after(0, stutter)


def stall_once(site: Site, host: Host, request: str) -> None:
    """Freeze the host's process for some seconds when it first makes this request to the broker."""
    world = site.world

    def stall(point: str, worker: Process) -> None:
        if point == request and worker is host.process:
            world.inject_fault = lambda point, worker: None
            worker.frozen_until = world.scheduler.now + world.random.uniform(0, MAX_STALL)

    world.inject_fault = stall


def _begin_outage(site: Site, incident: Incident) -> None:
    world = site.world
    end = world.scheduler.now + incident.seconds
    if incident.outage not in ("none", "one_error"):
        site.disturbed_until = math.inf
    match incident.outage:
        case "no_history":
            for host in site.hosts:
                host.history.unavailable_until = end
        case "no_broker":
            site.broker.unavailable_until = end
            for connection in tuple(site.broker.connections.values()):
                connection.link.cut()
        case "slow_host":
            slow_down(site, world.random.choice(site.hosts), incident.seconds)
        case _:
            site.carrier.begin_outage(incident.outage)


def _disrupt(site: Site, disruption: Disruption) -> float:
    """Begin a disruption, and return the seconds for which it may last."""
    host = _target(site, disruption)
    site.world.log("FAULT", disruption.kind, host.process.name)
    broker_may_lag = site.plan.asks_for_order  # only an election waits for a lost consumer's messages
    if disruption.kind == "kill":
        if host.link is not None and not broker_may_lag:
            host.link.cut()
        host.kill()
        return 3.0
    if disruption.kind == "cut":
        delay = site.world.random.uniform(0, MAX_NOTICE_DELAY)
        if host.link is not None:
            host.link.cut(*site.world.random.choice([(0, 0), (delay, 0), *[(0, delay)] * 2 * broker_may_lag]))
        return delay
    for each in site.hosts if disruption.kind == "deploy" else [host]:
        each.command(partial(each.restart, GRACE))
    return GRACE


def _target(site: Site, disruption: Disruption) -> Host:
    if disruption.host == "active":
        return next((host for host in site.hosts if host.trigger and host.trigger.role == "active"), site.hosts[0])
    return next(host for host in site.hosts if host.name == disruption.host)
