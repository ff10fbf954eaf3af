"""A listener that raises in a transacted session."""

from unittest.mock import patch

from jmsclient import AcknowledgeMode
from jmsclient.destination import parse_destination
from jmsclient.jms.receiving import listener_rollback
from tests.acceptance.catalogue import scenes
from tests.acceptance.stage import expect


@scenes(
    {
        "failed_listener_rolls_back_until_its_message_is_a_dead_letter": {"orders_per_commit": 1},
        "failed_listener_dead_letters_no_other_message_of_its_transaction": {"orders_per_commit": 3},
    }
)
def transfer_with_a_bad_order(stage, orders_per_commit):
    stage.require("transactions")
    uncommitted = []

    def transfer(order):
        order.arrival.receiver.error_destination = parse_destination(stage.failed)  # the suite leaves the broker's own queue alone
        ledger.send(f"debit {order.text}")
        if order.text == "bad":
            uncommitted.clear()
            raise ValueError("no such account")
        ledger.send(f"credit {order.text}")
        uncommitted.append(order)
        if len(uncommitted) == orders_per_commit:
            uncommitted.clear()
            session.commit()

    stage.send("a", "b", "bad", "c")
    few_attempts = patch.multiple(listener_rollback, MAX_FAILURES=2, SHARED_RETRY_DELAYS=(1.0,))
    with few_attempts, stage.connection.create_session(AcknowledgeMode.TRANSACTED) as session:
        ledger = session.create_producer(stage.output)
        session.create_consumer(stage.source, listener=transfer)
        lines = stage.texts(stage.output, 6)
        expect("dead letters", stage.texts(stage.failed, 1), ["bad"])
    expect("ledger", sorted(lines), [f"{side} {order}" for side in ("credit", "debit") for order in "abc"])
