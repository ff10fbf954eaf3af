"""A serial batch trigger that reruns a crashed batch lets no later message overtake it."""

from uuid import uuid4

import pytest

from jmsclient import AcknowledgeMode, Status, TriggerOptions, Worker, connect
from jmsclient.history import open_history
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.rule("TR-62"), pytest.mark.slow]


@pytest.mark.parametrize("lease_left", [0.0, 0.3])
@pytest.mark.parametrize("buffered", [0, 12])
@pytest.mark.parametrize(
    "settings", [{"in_doubt": "run"}, {"resolver": lambda request: Status.NEW}, {"options": TriggerOptions(abandoned="retry")}]
)
def test_crashed_batch_runs_before_the_later_messages(tmp_path, settings, buffered, lease_left):
    url, batches = f"embedded:{uuid4().hex}", []

    def apply(versions: list[str]) -> None:
        batches.append(versions)

    with connect(url) as connection, open_history(f"sqlite:{tmp_path}/history.db", namespace="default") as history:
        for version in range(20):
            connection.send("stock", str(version), properties={"uuid": str(version)})
        with connection.create_session(AcknowledgeMode.CLIENT) as session:
            consumer = session.create_consumer("stock")
            assert all(consumer.receive(TIMEOUT) for _ in range(3 + buffered))
        for version in range(3):
            history.claim("stock", str(version), source="uuid", lease=lease_left)
        worker = Worker(url, history=history)
        worker.trigger("stock", name="stock", batch=10, **settings)(apply)
        with worker:
            wait_until(lambda: sum(map(len, batches)) == 20)
    assert [int(version) for batch in batches for version in batch] == list(range(20))
    assert len(batches) < 10  # the messages that were only buffered run in batches again
