"""Any error that ends `send_many` keeps its class, and accounts for the whole call."""

import asyncio
import pickle
from dataclasses import dataclass
from uuid import uuid4

import pytest

from jmsclient import (
    DestinationPausedError,
    IllegalStateError,
    MessageFormatError,
    ResourceAllocationError,
    SendError,
    TransactionRolledBackError,
    aio,
    connect,
)
from jmsclient.jms.sending.outgoing import MessageIds
from jmsclient.jms.sending.send_progress import SendProgress
from jmsclient.message import MessageKind, PlainContent

pytestmark = pytest.mark.rule("IF-30")
ROWS = [str(number) for number in range(1300)]


@dataclass(frozen=True)
class FrozenError(Exception):
    pass


@pytest.fixture
def url():
    return f"embedded:{uuid4().hex}"


@pytest.fixture
def connection(url):
    with connect(url) as connection:
        yield connection


@pytest.fixture(params=["plain", "asyncio"])
def failure_of(request, url, connection):
    """Return a function that sends bodies, checks that exactly the confirmed ones arrived, and returns the error."""

    async def send_async(bodies):
        async with aio.connect(url) as other:
            producer = await (await other.create_session()).create_producer("rows", send_timeout=0)
            await producer.send_many(bodies)

    def send(bodies):
        if request.param == "asyncio":
            asyncio.run(send_async(bodies))
        else:
            connection.create_session().create_producer("rows", send_timeout=0).send_many(bodies)

    def fail(bodies, kind):
        with pytest.raises(kind) as caught:
            send(bodies)
        arrived = [message.message_id for message in connection.create_session().create_browser("rows")]
        assert (list(caught.value.confirmed), caught.value.in_doubt) == (arrived, ())
        return caught.value

    return fail


@pytest.mark.parametrize(
    ("room", "kind"), [(0, ResourceAllocationError), (512, ResourceAllocationError), (600, (SendError, ResourceAllocationError))]
)
def test_full_queue_accounts_for_every_body_of_a_list(connection, failure_of, room, kind):
    connection.administration.create_queue("rows", messages_maximum=room)
    error = pickle.loads(pickle.dumps(failure_of(ROWS, kind)))
    assert (len(error.confirmed), len({*error.confirmed, *error.unsent})) == (room, len(ROWS))


def test_invalid_body_accounts_for_every_body_of_a_list(failure_of):
    error = failure_of([*ROWS, object()], MessageFormatError)
    assert len(error.confirmed + error.unsent) == len(ROWS) + 1


def test_pause_reports_the_earlier_batches(connection, failure_of):
    def rows():
        yield from ROWS[:600]
        connection.administration.pause_production("rows")
        yield from ROWS[600:]

    error = failure_of(rows(), DestinationPausedError)
    assert len(error.confirmed) == 512
    assert error.unsent


@pytest.mark.parametrize("create", [ValueError, FrozenError, IllegalStateError, lambda: SendError("of another call", ["x"], ["y"])])
def test_error_of_the_iterable_is_raised_itself(failure_of, create):
    def rows():
        yield from ROWS[:600]
        raise error

    error = create()
    assert failure_of(rows(), type(error)) is error
    assert len(error.confirmed) == 512


@pytest.mark.parametrize(
    ("error", "transacted", "outcome"),
    [
        (KeyboardInterrupt(), False, (("a",), ("b",), ())),
        (asyncio.CancelledError(), False, (("a",), ("b",), ())),
        (TransactionRolledBackError("lost"), True, ((), (), ("a", "b"))),
        (TransactionRolledBackError("of one batch"), False, (("a",), (), ("b",))),
    ],
)
def test_interruption_leaves_a_batch_in_doubt_and_a_rollback_confirms_nothing(error, transacted, outcome):
    progress = SendProgress(None, MessageIds(), transacted=transacted)
    progress.pending += [[PlainContent(kind=MessageKind.TEXT, body="x", message_id=name, destination="q")] for name in "ab"]
    progress.confirm(["a"])
    with pytest.raises(type(error)) as caught, progress:
        raise error
    assert (caught.value.confirmed, caught.value.in_doubt, caught.value.unsent) == outcome


def test_shared_error_of_a_backend_keeps_its_class_and_text_and_is_not_changed():
    class QuotaError(ResourceAllocationError):
        def __init__(self, queue, *, limit):
            super().__init__(f"{queue} is full")
            self.limit = limit

    progress, error = SendProgress(None, MessageIds(), transacted=False), QuotaError("rows", limit=5)
    progress.pending.append([PlainContent(kind=MessageKind.TEXT, body="x", message_id="a", destination="q")])
    with pytest.raises(QuotaError, match=r"^rows is full$") as caught, progress:
        raise error
    assert (caught.value.limit, caught.value.unsent, error.unsent) == (5, ("a",), ())
