"""Replies, also to a requester that has gone."""

from jmsclient import Delivery, connect
from tests.acceptance.catalogue import also_transacted, scene
from tests.acceptance.stage import TIMEOUT, expect, needing_right


def quote(article: str, delivery: Delivery):
    delivery.reply(f"price of {article}")


def require_temporary_replies(stage):
    queue = stage.temporary_queue(stage.connection)
    with needing_right("use a temporary queue"):
        stage.send("test", to=queue, persistent=False)
        stage.receive(queue, 1)
        queue.delete()


@scene
def reply_on_a_named_queue_has_the_id_of_its_request(stage):
    request_id = stage.connection.send(stage.source, "tea", reply_to=stage.output)
    with stage.worker(quote):
        (reply,) = stage.receive(stage.output, 1)
    expect("reply", (reply.text, reply.correlation_id), ("price of tea", request_id))


@scene
def request_gets_its_reply_on_a_temporary_queue(stage):
    require_temporary_replies(stage)
    with stage.worker(quote):
        for article in ("tea", "coffee"):
            expect("reply", stage.connection.request(stage.source, article, timeout=TIMEOUT).text, f"price of {article}")


@scene
def persistent_request_gets_its_reply_on_a_temporary_queue(stage):
    """IBM MQ's temporary dynamic queues refuse a persistent reply."""
    require_temporary_replies(stage)
    with stage.worker(quote):
        expect("reply", stage.connection.request(stage.source, "tea", persistent=True, timeout=TIMEOUT).text, "price of tea")


@also_transacted
@scene
def repeated_request_is_answered_without_a_second_run(stage, **settings):
    """The failed call for the first repeat must neither send its reply nor return its request."""

    def repeat(article: str, delivery: Delivery):
        delivery.reply(f"as before, {delivery.message.type}")
        if delivery.message.type == "second":
            raise LookupError(article)

    for ordinal in ("first", "second", "third"):
        stage.connection.send(stage.source, "tea", properties={"uuid": "17"}, type=ordinal, reply_to=stage.output)
    with stage.worker(quote, on_duplicate=repeat, **settings):
        expect("replies", stage.texts(stage.output, 2), ["price of tea", "as before, third"])


@also_transacted
@scene
def late_reply_does_not_hold_up_the_next_request(stage, **settings):
    """One requester leaves before its first reply. The other leaves after it, when the worker has a producer for its queue."""
    require_temporary_replies(stage)
    runs = []

    def quote_late(article: str, delivery: Delivery):
        runs.append(article)
        if article == "late second":
            regular.close()
        quote(article, delivery)

    worker = stage.worker(quote_late, **settings)
    with connect(stage.url) as impatient:
        stage.send("late first", reply_to=(abandoned := stage.temporary_queue(impatient)))
    stage.record_strays(abandoned)
    with worker, connect(stage.url) as regular:
        stage.send("tea", reply_to=(replies := stage.temporary_queue(regular)))
        stage.record_strays(abandoned, replies)
        reply = regular.create_session().create_consumer(replies).receive(TIMEOUT)
        expect("reply after a late one", reply and reply.text, "price of tea")
        stage.send("late second", reply_to=replies)
        stage.send("coffee", reply_to=stage.output)
        expect("reply after a late one", stage.texts(stage.output, 1), ["price of coffee"])
        expect("reply to a new requester", stage.connection.request(stage.source, "milk", timeout=TIMEOUT).text, "price of milk")
        stage.wait_for_returns()
    kept = {*stage.parked(), *(dead.text for dead in stage.drain(stage.failed))}
    if len(kept) + stage.events.count("reply_dropped") >= 2:  # the broker refused both replies
        stage.record_strays()
    expect("other parked or dead-lettered requests", kept - {"late first", "late second"}, set())
    # A transaction may fail once before the worker knows the reason. More runs would end at the broker's delivery limit.
    expect("requests that ran repeatedly", {article for article in runs if runs.count(article) > 2} - kept, set())
    expect("lost connections", stage.events.count("link_lost"), 0)
    return "late requests are parked or dead-lettered, because jmsclient does not know the provider's error" if kept else None
