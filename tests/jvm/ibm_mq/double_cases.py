"""The double itself does what IBM documents for read ahead, listeners and poison messages. These cases use only the JMS API."""

import threading
from concurrent.futures import ThreadPoolExecutor

import jpype
import pytest

from tests.jvm.ibm_mq.fixtures import put, take_texts
from tests.support.waiting import TIMEOUT, wait_until

TRANSACTED, AUTO = 0, 1
AS_DEST, NO, YES, DISABLED = -1, 0, 1, 2
DELIVER_CURRENT, DELIVER_ALL = 1, 2
MQRO_DISCARD_MSG, BACKOUT_THRESHOLD_REACHED = 0x08000000, 2362


@pytest.fixture
def jms(manager):
    connection = manager().createConnection()
    yield connection
    connection.close()


def consume(jms, mode=AUTO, flag=YES, policy=DELIVER_ALL):
    """Return a new session and its consumer of the queue Q."""
    session = jms.createSession(mode == TRANSACTED, mode)
    return session, session.createConsumer(session.createQueue(f"queue:///Q?readAheadAllowed={flag}&readAheadClosePolicy={policy}"))


def listen(consumer, on_text):
    listener = jpype.JProxy("javax.jms.MessageListener", dict={"onMessage": lambda message: on_text(str(message.getText()))})
    consumer.setMessageListener(listener)


def receive(consumer):
    message = consumer.receiveNoWait()
    return None if message is None else str(message.getText())


def put_letters(letters, **fields):
    """Put a message per letter. The capitals are persistent."""
    for letter in letters:
        put("Q", letter, Persistence=int(letter.isupper()), **fields)


@pytest.mark.parametrize("mode", [AUTO, TRANSACTED])
@pytest.mark.parametrize("defreada", [NO, YES, DISABLED])
@pytest.mark.parametrize("flag", [AS_DEST, NO, YES])
def test_flag_and_defreada_decide_on_read_ahead_outside_transactions(jms, manager, client_buffer, flag, defreada, mode):
    client_buffer.defreada.put("Q", jpype.JInt(defreada))
    put_letters("abc")
    assert receive(consume(jms, mode, flag)[1]) == "a"
    is_used = mode == AUTO and (flag, defreada) in {(YES, NO), (YES, YES), (AS_DEST, YES)}
    assert (client_buffer.held.get(), manager.depth("Q")) == ((2, 0) if is_used else (0, 2))


def test_buffer_is_refilled_when_empty_and_takes_no_persistent_message(jms, client_buffer):
    client_buffer.maxBytes.set(2)
    put_letters("abcdeFGhi")
    _, consumer = consume(jms)
    assert " ".join(f"{receive(consumer)}{client_buffer.held.get()}" for _ in range(9)) == "a2 b1 c0 d1 e0 F0 G0 h1 i0"


def test_close_without_a_listener_loses_the_buffer_under_deliver_all(jms, client_buffer):
    put_letters("abcD")
    _, consumer = consume(jms)
    receive(consumer)
    consumer.close()
    assert (client_buffer.discarded.get(), take_texts("Q")) == (2, ["D"])


@pytest.mark.parametrize("closed", ["consumer", "session", "connection"])
@pytest.mark.parametrize(("policy", "expected"), [(DELIVER_ALL, "abc"), (DELIVER_CURRENT, "a")])
def test_close_policy_decides_what_the_listener_still_gets(jms, client_buffer, policy, expected, closed):
    seen, proceed, closers = [], threading.Event(), []
    client_buffer.maxBytes.set(2)
    put_letters("abcde")
    session, consumer = consume(jms, policy=policy)

    def close():
        closers.append(jpype.java.lang.Thread.currentThread())
        {"consumer": consumer, "session": session, "connection": jms}[closed].close()
        return "".join(seen)

    listen(consumer, lambda text: (proceed.wait(TIMEOUT), seen.append(text)))
    wait_until(client_buffer.held.get)
    with ThreadPoolExecutor() as threads:
        seen_at_return = threads.submit(close)
        wait_until(lambda: closers and closers[0].getState().name() == "WAITING")
        proceed.set()
    assert (seen_at_return.result(), client_buffer.discarded.get(), take_texts("Q")) == (expected, 3 - len(expected), ["d", "e"])


@pytest.mark.parametrize(("letters", "left"), [("abcD", ["D"]), ("Abc", ["A", "b", "c"])])
def test_broken_connection_loses_the_buffer_and_returns_a_running_persistent_message(jms, manager, letters, left):
    is_running, proceed = threading.Event(), threading.Event()
    put_letters(letters)
    listen(consume(jms)[1], lambda _: (is_running.set(), proceed.wait(TIMEOUT)))
    assert is_running.wait(TIMEOUT)
    manager.breakConnections()
    proceed.set()
    assert take_texts("Q") == left


def test_listener_that_throws_gets_its_persistent_message_until_bothresh(jms, backout):
    seen = []

    def fail(text):
        seen.append(text)
        raise jpype.java.lang.IllegalArgumentException(text)

    backout.define("Q", 2, "BACKOUT")
    put_letters("Ab")
    listen(consume(jms)[1], fail)
    wait_until(lambda: "b" in seen)
    assert (seen, take_texts("BACKOUT")) == (["A", "A", "b"], ["A"])


def test_rolled_back_messages_keep_their_places(jms):
    put_letters("ABC")
    holders = [consume(jms, TRANSACTED) for _ in range(2)]
    assert [receive(consumer) for _, consumer in holders] == ["A", "B"]
    for session, _ in holders:
        session.rollback()
    messages = iter(consume(jms)[1].receiveNoWait, None)
    assert [(str(each.getText()), each.getIntProperty("JMSXDeliveryCount")) for each in messages] == [("A", 2), ("B", 2), ("C", 1)]


def test_move_to_the_backout_queue_is_part_of_the_transaction(jms, manager, backout):
    backout.define("Q", 3, "BACKOUT")
    put_letters("AB")
    session, consumer = consume(jms, TRANSACTED)
    for expected in "AAAB":
        assert receive(consumer) == expected
        session.rollback()
    assert (manager.depth("Q"), receive(consumer), manager.depth("BACKOUT")) == (2, "B", 0)
    session.commit()
    assert (take_texts("Q"), take_texts("BACKOUT")) == ([], ["A"])


def test_dead_letter_queue_takes_a_poison_message_that_the_backout_queue_refuses(jms, manager, backout):
    backout.define("Q", 1, "BACKOUT")
    backout.deadLetterQueue = "DEAD"
    manager.putDisabled.add("BACKOUT")
    put_letters("A", BackoutCount=1)
    put_letters("B", BackoutCount=1, Report=MQRO_DISCARD_MSG)
    assert receive(consume(jms)[1]) is None
    letter = manager.get("DEAD")
    data = jpype.java.io.DataInputStream(jpype.java.io.ByteArrayInputStream(letter.data()))
    header = jpype.JClass("com.ibm.mq.headers.MQDLH")(data, letter.md().getEncoding(), letter.md().getCodedCharSetId())
    assert (header.getReason(), str(header.getDestQName()).strip()) == (BACKOUT_THRESHOLD_REACHED, "Q")
    assert (bytes(letter.data())[header.size() :], manager.depth("DEAD"), manager.depth("Q")) == (b"A", 0, 0)


def test_poison_message_that_no_queue_takes_is_discarded_unless_it_is_persistent(jms, backout):
    backout.define("Q", 1, None)
    put_letters("aB", BackoutCount=1)
    with pytest.raises(jpype.JClass("javax.jms.JMSException")) as failure:
        receive(consume(jms)[1])
    assert (failure.value.getLinkedException().getReason(), take_texts("Q")) == (BACKOUT_THRESHOLD_REACHED, ["B"])
