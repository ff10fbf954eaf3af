"""Tests interoperability with Qpid JMS in both directions, for every message kind, property type, header and id type."""

from __future__ import annotations

import os
import secrets
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import jmsclient
from jmsclient import Byte, Float, Int, Short
from jmsclient.message import Message, MessageKind
from jmsclient.transport.registry import parse_url
from tests.support.amqp.transport import compiled_java

pytestmark = [pytest.mark.real, pytest.mark.timeout(300)]  # the first test may have to download the broker

JAVA = Path(__file__).parents[1] / "support" / "brokers" / "java"
Peer = Callable[..., list[str]]


@pytest.fixture(params=["artemis", "broker_j"], scope="module")
def url(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture(scope="module")
def peer(url: str, java: None) -> Peer:
    """A function that runs the Java peer and returns its output lines: `peer("send", queue)` or `peer("receive", queue, 3)`."""
    classpath = compiled_java(JAVA / "pom-jms.xml", JAVA / "JmsPeer.java", "jms-peer")
    endpoint = parse_url(url)

    def run(action: str, queue: str, count: int = 0) -> list[str]:
        uri = f"amqp:{endpoint.address}?amqp.saslMechanisms=PLAIN"
        command = [
            "java",
            "-Xmx64m",
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            "-Dfile.encoding=UTF-8",
            "-Dstdout.encoding=UTF-8",
        ]
        command += ["-cp", classpath, "JmsPeer", action, uri, str(endpoint.username), queue, str(count)]
        environment = {**os.environ, "BROKER_PASSWORD": str(endpoint.password)}
        done = subprocess.run(command, capture_output=True, text=True, encoding="utf-8", env=environment, timeout=90, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()

    return run


@pytest.fixture
def queue() -> str:
    return f"live.{secrets.token_hex(6)}"


FROM_JAVA: list[tuple[MessageKind, Any]] = [
    (MessageKind.TEXT, "größe"),
    (MessageKind.TEXT, None),
    (MessageKind.BYTES, b"\x00\x00\x00\x07\xff"),
    (
        MessageKind.MAP,
        {
            "int": Int(1), "long": 1 << 40, "double": 1.5, "float": Float(2.5), "string": "v", "boolean": True, "byte": Byte(-3),
            "short": Short(-4),
            "char": "z", "bytes": b"\x01\x02", "null": None,
        },
    ),
    (MessageKind.STREAM, [Int(1), "two", 3.0, b"\x09", "q", None]),
    (MessageKind.OBJECT, ...),
    (MessageKind.MESSAGE, None),
]  # fmt: skip
PROPERTIES = {
    "int": Int(5), "string": "é", "boolean": True, "double": 1.25, "long": 1 << 40, "byte": Byte(1), "short": Short(2),
    "float": Float(0.5), "JMSXGroupID": "g1", "JMSXGroupSeq": Int(3),
}  # fmt: skip


def value_types(values: Any) -> Any:
    """Return the types of the values in a map or stream body."""
    if isinstance(values, dict):
        return {name: type(value) for name, value in values.items()}
    return [type(value) for value in values] if isinstance(values, list) else None


def test_messages_from_qpid_jms_are_decoded_correctly(url: str, peer: Peer, queue: str) -> None:
    ids = peer("send", queue)
    received: dict[str | None, Message] = {}
    with jmsclient.connect(url) as connection:
        consumer = connection.create_session().create_consumer(f"queue:///{queue}")
        for _ in FROM_JAVA:
            message = consumer.receive(20.0)
            assert message is not None
            received[message.message_id] = message
    for number, (message_id, (kind, body)) in enumerate(zip(ids, FROM_JAVA, strict=True)):
        message = received[message_id]
        assert message.kind is kind
        if kind is MessageKind.OBJECT:
            assert isinstance(message.body, bytes)
            assert message.body[:2] == b"\xac\xed"
        else:
            assert message.body == body
            assert value_types(message.body) == value_types(body)
        assert dict(message.properties) == {**PROPERTIES, "JMSXDeliveryCount": 1}
        assert value_types(dict(message.properties)) == value_types({**PROPERTIES, "JMSXDeliveryCount": Int(1)})
        assert (message.priority, message.persistent, message.type) == (7, number % 2 == 0, "mytype")
        assert message.correlation_id == ("corr-1" if number == 0 else f"ID:AMQP_UUID:00000000-0000-0000-0000-00000000000{number}")
        assert str(message.reply_to) == ("queue:///reply.q" if number % 2 == 0 else "topic:///reply.t")
        assert str(message.destination) == f"queue:///{queue}"
        assert message.timestamp is not None
        assert message.expiration is not None
        assert message.delivery_count == 1


TO_JAVA: list[tuple[Any, str, list[str]]] = [
    ("größe", "TEXT", ["body=größe:String"]),
    (Message(None, kind=MessageKind.TEXT), "TEXT", ["body=null:null"]),
    (b"\x00\xff", "BYTES", ["body=[0, -1]:byte[]"]),
    (
        {"a": 1, "b": 0.5, "c": True, "d": "x", "e": b"\x01", "f": None, "g": Byte(1), "h": Short(2), "i": Int(3), "j": Float(0.5)},
        "MAP",
        [
            "body.a=1:Long", "body.b=0.5:Double", "body.c=true:Boolean", "body.d=x:String", "body.e=[1]:byte[]",
            "body.f=null:null", "body.g=1:Byte", "body.h=2:Short", "body.i=3:Integer", "body.j=0.5:Float",
        ],
    ),
    (
        [1, "x", 2.5, b"\x02", False, None, Byte(-1), Short(-2), Int(-3), Float(0.1)],
        "STREAM",
        [
            "body.0=1:Long", "body.1=x:String", "body.2=2.5:Double", "body.3=[2]:byte[]", "body.4=false:Boolean",
            "body.5=null:null", "body.6=-1:Byte", "body.7=-2:Short", "body.8=-3:Integer", "body.9=0.1:Float",
        ],
    ),
    ({"a": [1, "é"]}, "TEXT", ['body={"a":[1,"é"]}:String']),
    (Message(b"\xac\xed\x00\x05p", kind=MessageKind.OBJECT), "OBJECT", []),
    (None, "MESSAGE", []),
]  # fmt: skip


def test_qpid_jms_decodes_sent_messages_correctly(url: str, peer: Peer, queue: str) -> None:
    ids = []
    with jmsclient.connect(url) as connection:
        producer = connection.create_session().create_producer(f"queue:///{queue}", priority=7, time_to_live=60)
        for body, kind, _ in TO_JAVA:
            ids.append(
                producer.send(
                    body,
                    kind=None if isinstance(body, Message) else MessageKind[kind],
                    properties={
                        "n": 5,
                        "x": 0.5,
                        "t": "é",
                        "yes": True,
                        "b": Byte(1),
                        "f": Float(0.1),
                        "i": Int(2),
                        "s": Short(3),
                        "JMSXGroupID": "g1",
                        "JMSXGroupSeq": Int(3),
                    },
                    correlation_id="ID:AMQP_ULONG:9",
                    reply_to="topic:///reply.t",
                    type="mytype",
                )
            )
    lines = peer("receive", queue, len(TO_JAVA))
    assert len(lines) == len(TO_JAVA), lines
    for line, message_id, (_, kind, body) in zip(lines, ids, TO_JAVA, strict=True):
        fields = line.split("\t")
        assert fields[0] == kind
        assert fields[1:11] == [
            "mode=2", "priority=7", f"id={message_id}", "correlation=ID:AMQP_ULONG:9", "type=mytype", "reply=reply.t",
            f"destination={queue}", "redelivered=false", "count=1", "expires=true",
        ]  # fmt: skip
        assert [field for field in fields if field.startswith("body")] == body
        properties = [field for field in fields if field.startswith(".") and not field.startswith(".JMSXDeliveryCount")]
        assert properties == [
            ".JMSXGroupID=g1:String", ".JMSXGroupSeq=3:Integer", ".b=1:Byte", ".f=0.1:Float", ".i=2:Integer", ".n=5:Long",
            ".s=3:Short", ".t=é:String", ".x=0.5:Double", ".yes=true:Boolean",
        ]  # fmt: skip
