"""Third-party clients behind one interface. `receive` returns the body and every header as that client sees them."""

import os
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path
from queue import Queue
from uuid import uuid4

from tests.support import versions
from tests.support.brokers.launching import cache, compiled, need

PEERS = Path(__file__).with_name("peers")
RHEA = f"rhea@{versions.RHEA}"
TIMEOUT = 30


class Client:
    reads_queues = True

    def declare(self, name):
        """Create the queue `name`, if the broker does not do so by itself."""

    def inbox(self, name):
        """Return the jmsclient destination that `receive(name)` reads from."""
        self.declare(name)
        return name


class Pika(Client):
    """Also declares the queues for the other RabbitMQ clients."""

    def __init__(self, broker):
        import pika

        self.channel = pika.BlockingConnection(pika.URLParameters(f"{broker.url}?heartbeat=0")).channel()

    def declare(self, name):
        self.channel.queue_declare(name, durable=True)
        self.channel.queue_bind(name, "amq.topic", name)

    def send(self, name, form):
        import pika

        headers = {"region": "eu", "x-tenant": "north", "signed-by": b"\xff\x00", "count": 3, "x-path": ["a", {"b": 1}]}
        headers["at"] = datetime(2024, 1, 1, tzinfo=UTC)
        properties = pika.BasicProperties(
            form.content_type, form.encoding, headers, delivery_mode=2, priority=20, correlation_id="c-1", reply_to="answers",
            message_id=str(uuid4()), timestamp=1_700_000_000, type="order.created", app_id="shop",
        )  # fmt: skip
        self.channel.basic_publish("amq.topic", name, form.data, properties)

    def receive(self, name):
        deadline = time.monotonic() + TIMEOUT
        while (response := self.channel.basic_get(name, auto_ack=True))[0] is None:  # a consumer would take the next message too
            assert time.monotonic() < deadline, f"no message on {name}"
            time.sleep(0.005)
        _, properties, body = response
        fields = dict(vars(properties))
        return {**(fields.pop("headers") or {}), **fields, "body": body}

    def close(self):
        self.channel.connection.close()


class Stomp(Pika):
    def __init__(self, broker):
        import stomp

        super().__init__(broker)
        self.frames, self.subscriptions = Queue(), set()
        listener = stomp.ConnectionListener()
        listener.on_message = self.frames.put
        self.connection = stomp.Connection12([("127.0.0.1", broker.stomp_port)], vhost="/", auto_decode=False)
        self.connection.set_listener("frames", listener)
        self.connection.connect(broker.user, broker.password, wait=True)

    def send(self, name, form):
        headers = {"region": "eu", "x-tenant": "north", "persistent": "true", "correlation-id": "c-1", "type": "order.created"}
        if form.encoding:
            headers["content-encoding"] = form.encoding
        self.connection.send(f"/topic/{name}", form.data, form.content_type, headers)

    def receive(self, name):
        if name not in self.subscriptions:  # they stay open, because unsubscribing can lose the next message
            self.subscriptions.add(name)
            self.connection.subscribe(f"/amq/queue/{name}", name)
        frame = self.frames.get(timeout=TIMEOUT)
        return {**{key.replace("-", "_"): value for key, value in frame.headers.items()}, "body": frame.body}

    def close(self):
        self.connection.disconnect()
        super().close()


class Paho(Pika):
    reads_queues = False

    def __init__(self, broker):
        from paho.mqtt import client as mqtt

        super().__init__(broker)
        self.events, self.messages = Queue(), {}
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, protocol=mqtt.MQTTv5)
        self.client.on_connect = self.client.on_subscribe = lambda *event: self.events.put(event)
        self.client.on_message = lambda client, data, message: self.messages[message.topic].put(message)
        self.client.username_pw_set(broker.user, broker.password)
        self.client.connect("127.0.0.1", broker.mqtt_port)
        self.client.loop_start()
        self.events.get(timeout=TIMEOUT)

    def inbox(self, name):
        self.messages[name] = Queue()
        self.client.subscribe(name, qos=1)
        self.events.get(timeout=TIMEOUT)
        return f"topic:///{name}"

    def send(self, name, form):
        from paho.mqtt.client import PacketTypes, Properties

        properties = Properties(PacketTypes.PUBLISH)
        properties.UserProperty = [("region", "eu"), ("x-tenant", "north")]
        properties.CorrelationData = b"\xff\x00"
        if form.content_type:
            properties.ContentType = form.content_type
        self.client.publish(name, form.data, qos=1, properties=properties).wait_for_publish(TIMEOUT)

    def receive(self, name):
        message = self.messages[name].get(timeout=TIMEOUT)
        fields = message.properties.json()
        user_properties, content_type = dict(fields.pop("UserProperty", ())), fields.pop("ContentType", None)
        return {**fields, **user_properties, "content_type": content_type, "body": message.payload}

    def close(self):
        self.client.disconnect()
        self.client.loop_stop()
        del self.client  # only its destructor closes its wakeup sockets
        super().close()


class PeerProcess(Client):
    """A client in another language. It reads `send QUEUE FORM` or `receive QUEUE`, and prints `NAME VALUE` lines, then `done`.

    Words are separated by tabs.
    """

    def __init__(self, broker, command, **variables):
        variables |= {"BROKER_USER": broker.user, "BROKER_PASSWORD": broker.password}
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, encoding="utf-8", env=os.environ | variables)

    def send(self, name, form):
        self._call("send", name, form.name)

    def receive(self, name):
        return self._call("receive", name)

    def close(self):
        self.process.communicate(timeout=TIMEOUT)

    def _call(self, *words):
        print(*words, sep="\t", file=self.process.stdin, flush=True)
        lines = []
        while (line := self.process.stdout.readline()) != "done\n":
            assert line, f"the peer exited during {words}"
            lines.append(line.rstrip("\n").split("\t", 1))
        return dict(lines)


def rhea(broker):
    folder = cache() / RHEA
    if not (folder / "package-lock.json").exists():
        install = [need("npm"), "install", "--prefix", str(folder), "--ignore-scripts", "--no-audit", "--no-fund", RHEA]
        subprocess.run(install, check=True, timeout=100)
    return PeerProcess(broker, [need("node"), PEERS / "rhea_peer.js", str(broker.port)], NODE_PATH=str(folder / "node_modules"))


class JmsPeer(PeerProcess):
    def __init__(self, broker, factory, url):
        classpath = compiled(PEERS / "pom.xml", PEERS / "InteropPeer.java", "interop-peer")
        options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dfile.encoding=UTF-8", "-Dstdout.encoding=UTF-8"]
        super().__init__(broker, [need("java"), *options, "-cp", classpath, "InteropPeer", factory, url])


def qpid_jms(broker):
    return JmsPeer(broker, "org.apache.qpid.jms.JmsConnectionFactory", f"amqp://127.0.0.1:{broker.port}")


def artemis_core(broker):
    return JmsPeer(broker, "org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory", f"tcp://127.0.0.1:{broker.port}")


def openwire(broker):
    return JmsPeer(broker, "org.apache.activemq.ActiveMQConnectionFactory", f"tcp://127.0.0.1:{broker.port}")


class QpidJmsOnRabbitMQ(Pika):
    def __init__(self, broker):
        super().__init__(broker)
        self.peer = qpid_jms(broker)

    def send(self, name, form):
        self.peer.send(f"/exchanges/amq.topic/{name}", form)

    def receive(self, name):
        return self.peer.receive(f"/queues/{name}")

    def close(self):
        self.peer.close()
        super().close()
