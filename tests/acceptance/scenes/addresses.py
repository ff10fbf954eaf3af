"""An address of Artemis holds queues, subscriptions or both, and the broker discards a message that names the wrong kind."""

from jmsclient import Delivery, Queue, Topic, connect
from jmsclient.destination import parse_destination
from tests.acceptance.catalogue import also_transacted, scene
from tests.acceptance.scenes.replies import quote
from tests.acceptance.stage import TIMEOUT, NotApplicable, expect, needing_right

ARTEMIS = "Artemis, over AMQP or through its own client"
ARTEMIS_OVER_AMQP = "Artemis over AMQP"


def topic_on_artemis(stage, *, or_own_client=False):
    stage.connection.start()
    is_amqp = stage.connection._core.transport.peer.product == "apache-activemq-artemis"
    if not (is_amqp or (or_own_client and "artemis://" in stage.url)):
        raise NotApplicable(ARTEMIS if or_own_client else ARTEMIS_OVER_AMQP)
    if stage.target.topic is None:
        raise NotApplicable("TOPIC")
    return parse_destination(stage.target.topic)


@also_transacted
@scene
def send_to_a_subscriptions_queue_is_refused_and_can_be_requeued(stage, **settings):
    topic = topic_on_artemis(stage, or_own_client=True)
    client_id = stage.namespace.replace(".", "")
    queue = f"{topic.name}::{client_id}.rates"

    def forward(rate: str, delivery: Delivery):
        delivery.send(queue, rate)

    with connect(stage.url, client_id=client_id) as billing, billing.create_session() as session:
        with needing_right("create a subscription"):
            subscriber = session.create_durable_consumer(topic, "rates")
        try:
            stage.send("4.50")
            with stage.worker(forward, in_doubt="dead_letter", **settings):
                (dead,) = stage.receive(stage.failed, 1)
            expect("dead letter", dead.text, "4.50")
            stage.send("4.60", to=stage.failed)
            stage.cli("dead-letters", "retry", "--all", "--queue", stage.failed, "--to", queue)
            requeued = subscriber.receive(TIMEOUT)
            expect("message in the subscription", requeued and requeued.text, "4.60")
        finally:
            subscriber.close()
            session.unsubscribe("rates")


@scene
def reply_reaches_a_queue_that_was_taken_for_a_topic(stage):
    """Only a JMS requester states the kind of its reply address. Any other is assumed to be of the request's kind."""
    topic_on_artemis(stage)
    stage.drain(stage.output)  # creates the queue
    stage.send("tea", reply_to=Topic(parse_destination(stage.output).name))
    with stage.worker(quote):
        expect("reply", stage.texts(stage.output, 1), ["price of tea"])


@scene
def reply_reaches_a_topic_that_was_taken_for_a_queue(stage):
    topic = topic_on_artemis(stage)
    with stage.connection.create_session() as session:
        with needing_right("create a subscription"):
            replies = session.create_consumer(topic)
        stage.send("tea", reply_to=Queue(topic.name))
        with stage.worker(quote):
            reply = replies.receive(TIMEOUT)
    expect("reply", reply and reply.text, "price of tea")
