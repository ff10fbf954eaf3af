"""The faults, one function each, and the injector that decides when they happen.

Each schedule uses only a few kinds of faults (swarm testing), because severe faults would otherwise hide subtle faults. A fault
function runs on the thread that reached the fault point, so it must only start actions and never wait.
"""

from __future__ import annotations

from tests.scenarios.simulation.application import ORDERS
from tests.scenarios.simulation.deployment import Deployment
from tests.scenarios.simulation.handler import PARCELS
from tests.scenarios.simulation.host import Host
from tests.scenarios.simulation.scheduler import Process

DURATIONS = (0.01, 0.01, 1.0, 1.0, 3.0, 8.0, 40.0, 100.0)
"""Fault durations in seconds. They lie below and above the time limits of drains, leases, requests and completion writes."""
POINTS = ("delivery", "claim", "resolver", "handler", "send", "commit", "complete", "release", "park", "settle", "drain", "open")


def kill(deployment: Deployment, host: Host, seconds: float) -> None:
    host.kill()


def freeze(deployment: Deployment, host: Host, seconds: float) -> None:
    """Pause the process, as SIGSTOP or swapping would, so that a live worker's leases expire."""
    host.process.frozen_until = deployment.world.scheduler.now + seconds


def set_clock(deployment: Deployment, host: Host, seconds: float) -> None:
    if not deployment.application.config.delivery_delay:  # delays in an outbox need synchronized clocks
        host.process.wall_ahead += deployment.world.random.uniform(-86400, 86400)


def restart(deployment: Deployment, host: Host, seconds: float) -> None:
    host.command(lambda: host.restart(grace=deployment.world.random.choice((0.0, 0.01, seconds))))


def disable(deployment: Deployment, host: Host, seconds: float) -> None:
    host.command(lambda: host.disable(deployment.world.random.choice((0.0, 0.01, 5.0)), seconds))


def suspend(deployment: Deployment, host: Host, seconds: float) -> None:
    host.command(lambda: host.suspend(seconds))


def cut_link(deployment: Deployment, host: Host, seconds: float) -> None:
    """Cut the connection.

    One end may notice much later, so a message can be redelivered while its first worker still commits it.
    """
    if host.link is not None:
        host.link.cut(*deployment.world.random.choice(((0, 0), (seconds, 0), (0, seconds))))


def stall_link(deployment: Deployment, host: Host, seconds: float) -> None:
    """Delay either the requests or their responses."""
    if host.link is not None:
        deployment.world.random.choice((host.link.up, host.link.down)).stalled_until = deployment.world.scheduler.now + seconds


def lose_broker(deployment: Deployment, host: Host, seconds: float) -> None:
    deployment.broker.unavailable_until = deployment.world.scheduler.now + seconds
    for connection in tuple(deployment.broker.connections.values()):
        deployment.world.after(0, connection.link.cut)


def refuse_sends(deployment: Deployment, host: Host, seconds: float) -> None:
    administration = deployment.broker.administration
    queue = deployment.world.random.choice((PARCELS, deployment.application.dead_letters))
    deployment.world.after(0, lambda: administration.pause_production(queue))
    deployment.world.after(seconds + 1, lambda: administration.resume_production(queue))


def fill_queue(deployment: Deployment, host: Host, seconds: float) -> None:
    """Make the broker accept only part of each batch of messages."""
    deployment.broker.full_until = deployment.world.scheduler.now + seconds


def recall(deployment: Deployment, host: Host, seconds: float) -> None:
    administration = deployment.broker.administration
    deployment.world.after(0, lambda: administration.pause_consumption(ORDERS))
    deployment.world.after(seconds + 1, lambda: administration.resume_consumption(ORDERS))


def lose_history(deployment: Deployment, host: Host, seconds: float) -> None:
    """Make the history unreachable. If a command has just been executed, its reply is lost."""
    host.history.unavailable_until = deployment.world.scheduler.now + seconds


def stall_history(deployment: Deployment, host: Host, seconds: float) -> None:
    deployment.history.requests.stalled_until = deployment.world.scheduler.now + seconds


def overtake_request(deployment: Deployment, host: Host, seconds: float) -> None:
    host.history.next_request_delay = deployment.world.random.uniform(2.0, 8.0)


def wipe_history(deployment: Deployment, host: Host, seconds: float) -> None:
    """Erase the history, unless it shares a database with the handler's data, because both would then be lost together."""
    if deployment.application.config.parameter != "transaction":
        deployment.history.requests.write(deployment.history.forget)


def send_again(deployment: Deployment, host: Host, seconds: float) -> None:
    """Send a duplicate of the order that ran most recently or is still running."""
    orders = [run.order for run in deployment.application.runs[-1:]]
    deployment.world.after(0, lambda: deployment.send(orders))


FAULTS = (
    *(kill, freeze, set_clock, restart, disable, suspend),
    *(cut_link, stall_link, lose_broker, refuse_sends, fill_queue, recall),
    *(lose_history, stall_history, overtake_request, wipe_history, send_again),
)


class FaultInjector:
    """Injects faults, often at three randomly chosen fault points and rarely at the other points."""

    def __init__(self, deployment: Deployment) -> None:
        draw, random = deployment.world.draw, deployment.world.random
        self._deployment = deployment
        self._faults = draw("faults", random.sample(FAULTS, random.randint(1, 4)))
        self._points = tuple(draw("points", random.sample(POINTS, 3)))
        self._remaining = random.randint(1, 6)

    def __call__(self, point: str, worker: Process) -> None:
        deployment, world = self._deployment, self._deployment.world
        if not self._remaining or worker.dead or not world.chance(0.2 if point.startswith(self._points) else 0.01):
            return
        self._remaining -= 1
        fault, seconds = world.random.choice(self._faults), world.draw("seconds", *DURATIONS)
        world.log("FAULT", fault.__name__, worker.name, f"({seconds:g} s)")
        deployment.faults[fault.__name__] += 1
        fault(deployment, next(host for host in deployment.hosts if host.process is worker), seconds)
        world.scheduler.sleep(0)  # a killed or frozen thread stops here
