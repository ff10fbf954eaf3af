"""The suite blames no redelivery delay, refused right or new history, and excuses no loss."""

import uuid

import pytest

from jmsclient import AcknowledgeMode, ConfigurationError, connect
from jmsclient.history.commands import Claim
from jmsclient.history.tokens import new_token
from tests.acceptance import redelivery
from tests.acceptance.runner import NOT_APPLICABLE, PASSED, Runner
from tests.acceptance.scene_process import check_drained
from tests.acceptance.stage import Stage, needing_right
from tests.acceptance.target import Target
from tests.support.brokers.artemis import UNBROWSABLE
from tests.support.servers.redis import RedisServer
from tests.support.waiting import TIMEOUT, wait_until

QUEUES = ("A", "B", "C")


@pytest.fixture
def new_stage(tmp_path, request):
    def create(delay=0):
        stage = Stage(Target(url="embedded:?private=yes", queues=QUEUES, redelivery_delay=delay), tmp_path)
        request.addfinalizer(stage.disconnect)
        return stage

    return create


@pytest.mark.real
@pytest.mark.slow
def test_scenes_wait_for_the_delay_and_name_a_refused_right(artemis, tmp_path):
    queues = tuple(artemis.strict_queue(UNBROWSABLE, redelivery_delay=2) for _ in QUEUES)
    with connect(artemis.url) as connection:
        connection.administration.create_topic(topic := f"{queues[0]}.topic")
    expected = {
        "serial_trigger_stops_under_deliver_all_with_a_mixed_buffer": (PASSED, ""),
        "depth_is_reported_without_consuming": (NOT_APPLICABLE, "needs the right to read a queue's depth"),
        "command_lists_and_requeues_a_dead_letter": (NOT_APPLICABLE, "needs the right to browse"),
        "durable_subscription_survives_a_kill": (NOT_APPLICABLE, "needs the right to create a subscription"),
    }
    with Runner(Target(url=artemis.as_application(artemis.url), queues=queues, topic=f"topic:///{topic}"), tmp_path) as runner:
        assert {scene: runner.run(scene)[:2] for scene in expected} == expected
    assert runner.clean_up_errors == {}


@pytest.mark.real
@pytest.mark.slow
def test_redelivered_message_runs_on_a_redis_that_is_a_second_old(tmp_path, request):
    server = RedisServer(tmp_path)
    request.addfinalizer(server.stop)
    stage = Stage(Target(url=f"embedded:?store={tmp_path}/broker.db", queues=QUEUES, history_url=server.url), tmp_path)
    request.addfinalizer(stage.disconnect)
    runs = []

    def book(order: str):
        runs.append(order)

    def is_a_second_old():
        claim = Claim(trigger="earlier", id=uuid.uuid4().hex, source="uuid", token=new_token(), lease=1, history_ttl=1)
        return not history.exchange([claim])[0].cautious

    with stage.history() as history:
        wait_until(is_a_second_old)
    stage.send("returned")
    with stage.connection.create_session(AcknowledgeMode.CLIENT) as session:
        session.create_consumer(stage.source).receive(TIMEOUT)
    with stage.worker(book):
        wait_until(lambda: runs or stage.parked())
    assert runs == ["returned"]


def test_ordinary_queues_have_no_delay(new_stage):
    stage = new_stage()
    assert float(redelivery.measure_delay(stage)) == 0
    check_drained(stage)


def test_long_delay_is_refused(new_stage, monkeypatch):
    monkeypatch.setattr(redelivery, "MAX_REDELIVERY_DELAY", 0.1)
    stage = new_stage()
    stage.connection.administration.create_queue("A", redelivery_delay=600)
    with pytest.raises(ConfigurationError, match=r"A did not redeliver .* shorter redelivery delay"):
        redelivery.measure_delay(stage)


@pytest.mark.parametrize(("runs", "is_excused"), [("abc", False), ("acb", True)])
def test_delay_excuses_a_changed_order(new_stage, runs, is_excused):
    stage = new_stage(delay=3)
    stage.expect_order("runs", list(runs), list("abc"))
    assert stage.delay_broke_order == is_excused


@pytest.mark.parametrize(("delay", "runs"), [(3, "ca"), (3, "acbb"), (0, "acb")], ids=["lost", "repeated", "no delay"])
def test_nothing_else_is_excused(new_stage, delay, runs):
    with pytest.raises(AssertionError, match="runs: expected"):
        new_stage(delay).expect_order("runs", list(runs), list("abc"))


def test_other_error_is_no_refused_right():
    with pytest.raises(ConfigurationError), needing_right("browse"):
        raise ConfigurationError("the queue does not exist")
