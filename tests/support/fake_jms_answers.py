"""An Artemis for `fake_jms_sends.py` that answers each send after its latency, and whose commit ignores a refused send.

It refuses a text that starts with "bad", "gone" or "wild". Like the real client, a session fails a request that meets a late
refusal.
"""

from types import SimpleNamespace

import jpype

from jmsclient.errors import InvalidDestinationError, JmsClientError
from jmsclient_jvm.errors import CreationDeniedError
from tests.support.fake_jms_sends import FakeBroker, FakeJavaThread, JavaError, SendingSession


class AnsweringBroker(FakeBroker):
    is_silent = False

    def __init__(self, monkeypatch, timeline, **settings):
        super().__init__(monkeypatch, timeline, **settings)
        helper = SimpleNamespace(convertFromActiveMQException=JavaError)
        classes = {"SendAnswers": FakeAnswers, "JMSExceptionHelper": helper, "Thread": FakeJavaThread}
        monkeypatch.setattr(jpype, "JClass", lambda name: classes[name.rpartition(".")[2]])

    @property
    def context(self):
        context = super().context
        translate = type(context).translate

        def translate_with_default(error, default=JmsClientError):
            translated = translate(context, error)
            return default(str(translated)) if isinstance(error, JavaError) and type(translated) is JmsClientError else translated

        context.answers = SimpleNamespace(milliseconds=30_000, advice=None, required_upgrade=None)
        context.endpoint, context.translate = "the broker", translate_with_default
        context.create_answered_session = lambda *_: AnsweredSession(context.connection)
        return context


class FakeAnswers:
    """Stands in for `SendAnswers.java`."""

    def __init__(self, session):
        self.session, self.answers, session.collector = session, [], self

    def arrived(self):
        return [(name, error) for due, name, error in self.answers if due <= self.session.broker.timeline.now]

    def refusals(self):
        return [(name, "out", error) for name, error in self.arrived() if error]

    @property
    def refused(self):
        return len(self.refusals())

    @property
    def isAbandoned(self):
        return not self.session.connection.is_open

    def refusal(self, index):
        return self.refusals()[index]

    def awaitAnswer(self, message_id, milliseconds):
        broker = self.session.broker
        broker.round_trips += 1
        broker.timeline.pause(milliseconds / 1000 if broker.is_silent else broker.latency)
        return message_id in dict(self.arrived()) and not self.isAbandoned


class AnsweredSession(SendingSession):
    collector = None

    def _send(self, target, content, *arguments):
        text, broker = content.body(), self.broker
        errors = {
            "bad": JmsClientError("rejected by policy"),
            "gone": CreationDeniedError("may not create it"),
            "wild": InvalidDestinationError("no wildcards"),
        }
        error = next((error for start, error in errors.items() if text.startswith(start)), None)
        if error is None:
            super()._send(target, content, *arguments)
        if not broker.is_silent:
            self.collector.answers.append((broker.timeline.now + broker.latency, f"ID:sent {text}", error))

    def _request(self, call):
        now = self.broker.timeline.now
        late = [error for due, _, error in (self.collector.answers if self.collector else ()) if error and due > now]
        result = call()
        if late:
            raise JavaError(late[0])
        return result

    def createProducer(self, target):
        return self._request(lambda: SendingSession.createProducer(self, target))

    def commit(self):
        self._request(super().commit)

    def rollback(self):
        self._request(super().rollback)
