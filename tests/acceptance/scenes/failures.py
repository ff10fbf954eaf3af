"""Retries, redelivery and dead letters."""

from jmsclient import Delivery, InDoubtError, Retry, Status, TransientError
from tests.acceptance.catalogue import also_transacted, scene
from tests.acceptance.stage import TRIGGER, expect, wait_for_runs


@also_transacted
@scene
def retries_end_in_success_or_a_dead_letter(stage, **settings):
    runs = []

    async def book(order: str, delivery: Delivery):
        runs.append(attempt := f"{order} {delivery.attempt}")
        delivery.send(stage.output, attempt)
        if attempt != "flaky 2":
            raise TransientError(order)

    stage.send("bad", "flaky")
    with stage.worker(book, retry=Retry(2, first=0.01), **settings):
        expect("output", stage.texts(stage.output, 1), ["flaky 2"])
        expect("dead letters", stage.texts(stage.failed, 1), ["bad"])
    expect("runs", runs, ["bad 1", "bad 2", "bad 3", "flaky 1", "flaky 2"])


@also_transacted
@scene
def unknown_outcome_is_parked_until_an_operator_decides(stage, **settings):
    runs = []

    def book(order: str, delivery: Delivery):
        runs.append(order)
        delivery.send(stage.output, f"{order} {runs.count(order)}")
        if runs == ["unclear"]:
            raise InDoubtError("no answer")

    settings |= {"retry": Retry(2, first=0.01, on=Exception), "in_doubt": "run"}
    stage.send("unclear", "clear")
    with stage.worker(book, **settings):
        expect("output", stage.texts(stage.output, 1), ["clear 1"])
    expect("runs and parked messages", (runs, stage.parked()), (["unclear", "clear"], ["unclear"]))
    with stage.history() as history:
        history.decide(TRIGGER, "unclear", Status.NEW, by="operator")
    with stage.worker(book, **settings):
        expect("output after the decision", stage.texts(stage.output, 1), ["unclear 2"])
    expect("runs and parked messages", (runs, stage.parked()), (["unclear", "clear", "unclear"], []))


@also_transacted
@scene
def dead_letter_of_a_non_persistent_message_is_persistent(stage, **settings):
    def book(order: str):
        raise ValueError(order)

    with stage.worker(book, **settings):
        stage.send("bad", persistent=False)
        (letter,) = stage.receive(stage.failed, 1)
    expect("dead letter and its persistence", (letter.text, letter.persistent), ("bad", True))


@scene
def failed_message_is_redelivered_on_request(stage):
    redelivered = []

    def book(order: str, delivery: Delivery):
        redelivered.append(delivery.message.redelivered)
        if len(redelivered) == 1:
            raise ValueError(order)

    stage.send("flaky")
    with stage.worker(book, on_error="redeliver"):
        wait_for_runs(redelivered, 2)
    expect("number of runs", len(redelivered), 2)
    if stage.connection.capabilities.delivery_count != "none":
        expect("redelivered flags", redelivered, [False, True])


@scene
def dead_letter_names_its_error_and_runs_once_if_resent_twice(stage):
    runs = []

    def book(order: str):
        runs.append(order)
        if len(runs) == 1:
            raise LookupError("no such customer")

    stage.send("bad")
    with stage.worker(book):
        (dead,) = stage.receive(stage.failed, 1)
    cause = [dead.properties.get(f"JMS_jmsclient_{name}") for name in ("reason", "error_type", "error_text")]
    expect("cause", cause, ["handler_failed", "LookupError", "no such customer"])
    for _ in range(2):
        stage.connection.send(stage.source, dead)
    stage.send("last")
    with stage.worker(book):
        wait_for_runs(runs, 3)
    expect("runs", runs, ["bad", "bad", "last"])


@scene
def command_lists_and_requeues_a_dead_letter(stage):
    stage.require_browsing(stage.failed)
    runs = []

    def book(order: str):
        runs.append(order)
        if len(runs) == 1:
            raise KeyError(order)

    for order in ("bad", "good"):
        stage.connection.send(stage.source, order)  # without a uuid, so the history must recognise the provider's message id
    with stage.worker(book):
        wait_for_runs(runs, 2)
        listing = stage.cli("dead-letters", "list", "--queue", stage.failed)
        assert "KeyError" in listing, f"the dead letter is not listed: {listing}"
        stage.cli("dead-letters", "retry", "--all", "--queue", stage.failed, "--namespace", stage.namespace)
        wait_for_runs(runs, 3)
    expect("runs", runs, ["bad", "good", "bad"])


@scene
def command_requeues_a_subscriptions_dead_letter_but_cannot_delay_it(stage):
    topic, name = stage.subscription()
    stage.require_browsing(stage.failed)
    runs = []

    def book(order: str):
        runs.append(order)
        if len(runs) == 1:
            raise KeyError(order)

    with stage.worker(book, topic, subscription=name):
        stage.send("bad", to=topic)
        wait_for_runs(runs, 1)
    retry = (
        "dead-letters",
        "retry",
        "bad",
        "--queue",
        stage.failed,
        "--history",
        stage.history_url,
        "--namespace",
        stage.namespace,
    )
    try:
        refusal = stage.cli(*retry, "--delay", "3600")
    except AssertionError as error:
        refusal = str(error)
    assert "remains a dead letter" in refusal, f"the delay was ignored: {refusal}"
    stage.cli(*retry)
    with stage.worker(book, topic, subscription=name):
        wait_for_runs(runs, 2)
    expect("runs", runs, ["bad", "bad"])
