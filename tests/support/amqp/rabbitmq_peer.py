"""Imitates RabbitMQ 4.2 and 4.3 with the scripted peer. `test_rabbitmq_retry_loops.py` checks `delivery_marks` on real brokers."""

from jmsclient_amqp.codec.sections import ANNOTATIONS, HEADER, PROPERTIES, VALUE, scan
from jmsclient_amqp.engine.delivery_states import REJECTED, RELEASE
from jmsclient_amqp.primitives import NULL, Symbol, described, encode_list, read, text, uint
from tests.support.amqp.peer import ATTACH, DISPOSITION, FALSE, FLOW, TRANSFER, TRUE, Peer, accept, attach, encoded


def delivery_marks(version, queue_type, *, delayed, released):
    """Return the first-acquirer flag and the annotations of a delivery. Its header's delivery count is 0 in all these cases."""
    annotations = {"x-opt-deaths": [{"queue": "wait", "reason": "expired", "count": 1}]} if delayed else {}
    if released and queue_type == "quorum":
        annotations["x-acquired-count" if version.startswith("4.3") else "x-delivery-count"] = 1
    return not (delayed or released), annotations


class RabbitMQPeer(Peer):
    """A broker on which every queue exists, and reports `queue_type` and `depth`. It takes `room` messages, and is then full."""

    def __init__(self, version, queue_type="quorum", *, depth=0, room=100):
        super().__init__()
        self.product = "RabbitMQ"
        self.version = version
        self.offers = ("LINK_PAIR_V1_0",)
        self.on = {ATTACH: self._attach, TRANSFER: self._receive}
        self.consumer = None
        """The link of the latest consumer."""
        self._queue_type = queue_type
        self._depth = depth
        self._room = room
        self._responses = None

    def deliver(self, *, delayed=False, released=False, headers=()):
        """Deliver a message, and return its delivery id. `headers` are the `x-` headers of an AMQP 0-9-1 publisher."""
        is_first, marks = delivery_marks(self.version, self._queue_type, delayed=delayed, released=released)
        annotations = {Symbol(name): value for name, value in (dict(headers) | marks).items()}
        self.last.wait_for(lambda: self.consumer and self.consumer.credit, "no credit came")
        number = self.last.delivered
        sections = {
            HEADER: [True, None, None, is_first, 0],
            ANNOTATIONS: annotations,
            PROPERTIES: [f"{self.port}-{number}"],
            VALUE: "order",
        }
        self.last.transfer(self.consumer, b"".join(described(code, encoded(value)) for code, value in sections.items()))
        return number

    def time_out(self, number):
        """Take a delivery back, as 4.3 does after the consumer timeout. Return once the client has made the queue resume.

        That takes the delivery's settlement, and a later flow frame of the link.
        """
        start = len(self.last.frames)
        self.last.send(self.consumer.channel, DISPOSITION, FALSE, uint(number), NULL, TRUE, RELEASE.encoded)

        def has_resumed():
            is_settled = False
            for index, frame in enumerate(self.last.frames):
                if frame.channel == self.consumer.channel:
                    is_settled |= frame.code == DISPOSITION and frame[1] == number
                    if is_settled and index >= start and frame.code == FLOW and frame[4] == self.consumer.handle:
                        return True
            return False

        self.last.wait_for(has_resumed, "the queue still waits for a settlement and a flow frame")

    def _attach(self, conversation, frame):
        link = attach(conversation, frame)
        if link.is_receiver and frame[5].value[0] == "/management":
            self._responses = link
        elif link.is_receiver:
            self.consumer = link

    def _receive(self, conversation, frame):
        if frame.channel == self._responses.channel:
            self._describe_queue(conversation, frame.payload)
        elif self._room:
            self._room -= 1
            accept(conversation, frame)
        else:
            reason = described(0x1D, encoded([Symbol("amqp:resource-limit-exceeded"), None]))
            state = described(REJECTED, encode_list([reason] if self.version.startswith("4.3") else []))
            conversation.send(frame.channel, DISPOSITION, TRUE, uint(frame[1]), NULL, TRUE, state)

    def _describe_queue(self, conversation, request):
        request_id, _, path, *_ = read(request, scan(request).properties)[0]
        queue = {"name": path.rpartition("/")[2], "type": self._queue_type, "leader": "node", "message_count": self._depth}
        properties = encode_list([NULL, NULL, NULL, text("200"), NULL, text(request_id)])
        conversation.transfer(self._responses, described(PROPERTIES, properties) + described(VALUE, encoded(queue)))
