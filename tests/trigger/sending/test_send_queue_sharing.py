"""Tests which of a destination's backlogs may join a shared attempt."""

from queue import SimpleQueue
from types import SimpleNamespace

from jmsclient.clock import SystemClock
from jmsclient.errors import MessageTooLargeError
from jmsclient.trigger.sending.send_queue import SendMode, SendQueue
from jmsclient.trigger.state.publication import OutgoingMessage, Publication
from tests.support.fake_jms_sends import OUT, line


class Broker:
    """Records the attempts of a send queue. A check refuses the word `large`.

    A shared attempt that begins with the word `unsent` has no session for another send, and leaves that word unsent.
    """

    def __init__(self):
        self.shared, self.separate = [], []

    def send_calls(self, *calls):
        """Send each call's words, with a backlog per call, and return the calls' errors."""
        threads = SimpleQueue()
        resources = SimpleNamespace(run=lambda function, _: threads.put(function), refusals=set())
        queue = SendQueue("split", SystemClock(), resources, self._check, self._send, lambda: SendMode.PIPELINED)
        queue.overlap_batches(len(calls) + 1, lambda _: RecordedAttempt(self))
        publications = [Publication([OutgoingMessage(call, OUT, line(word)) for word in call.split()]) for call in calls]
        done = []
        queue.submit(publications, done.append)
        threads.get_nowait()()
        assert len(done) == len(calls)
        return [publication.error for publication in publications]

    def _check(self, publication):
        messages = publication.parts[0].messages
        return {each.token: MessageTooLargeError("too large") for each in messages if each.content.body() == "large"}

    def _send(self, destination, contents, deadline, terms):
        self.separate.append(words(contents))


class RecordedAttempt:
    is_at_limit = False

    def __init__(self, broker):
        self.sends, self._broker = [], broker

    def add(self, contents):
        if self.sends and self.sends[0].words == "unsent":
            return False
        self.sends.append(SimpleNamespace(words=words(contents), is_confirmed=False, error=None))
        return True

    def run(self, is_wanted):
        self._broker.shared.append([send.words for send in self.sends])
        for send in self.sends:
            send.is_confirmed = send.words != "unsent"


def words(contents):
    return " ".join(content.body() for content in contents)


def test_call_joins_a_shared_attempt_only_after_the_check_of_its_limits():
    broker = Broker()
    errors = broker.send_calls("a", "b large", "c")
    assert (broker.shared, broker.separate) == ([["a", "c"]], [])
    assert [error is None for error in errors] == [True, False, True]


def test_call_that_a_shared_attempt_has_left_unsent_joins_no_other():
    broker = Broker()
    assert broker.send_calls("unsent", "b") == [None, None]
    assert (broker.shared, broker.separate) == ([["unsent"], ["b"]], ["unsent"])
