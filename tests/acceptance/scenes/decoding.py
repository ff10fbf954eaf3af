"""XML, several kinds on one queue and Java objects, as typed bodies and as the source of keys."""

from dataclasses import dataclass
from decimal import Decimal
from importlib.util import find_spec
from xml.etree.ElementTree import Element

from jmsclient import Delivery, MessageKind, decoders
from jmsclient.transport.registry import parse_failover_urls, uses_java
from tests.acceptance.catalogue import scene
from tests.acceptance.stage import NotApplicable, expect, wait_for_runs


@dataclass
class Opened:
    account: str


@dataclass
class Closed:
    account: str


@scene
def xml_gives_the_body_and_the_key(stage):
    def pay(order: Element, delivery: Delivery):
        delivery.send(stage.output, Element("Paid", id=order.findtext("{*}EndToEndId")))

    order = '<?xml version="1.0" encoding="ISO-8859-1"?><Order xmlns="urn:pay"><EndToEndId>{}</EndToEndId></Order>'
    for body in (order.format("ä"), order.format("ä").encode("latin-1"), "<Order>", order.format("ö").encode("latin-1")):
        stage.connection.send(stage.source, body)
    with stage.worker(pay, id_from="xpath:.//{*}EndToEndId"):
        expect("confirmations", stage.texts(stage.output, 2), ['<Paid id="ä" />', '<Paid id="ö" />'])
        expect("dead letters", stage.texts(stage.failed, 1), ["<Order>"])


@scene
def jms_type_chooses_the_class(stage):
    runs = []

    def apply(event: Opened | Closed):
        runs.append(event)

    for kind in ("closed", "frozen", "opened"):
        stage.connection.send(stage.source, '{"account": "17"}', type=kind)
    with stage.worker(apply, decode=decoders.by_type({"opened": Opened, "closed": Closed})):
        (dead,) = stage.receive(stage.failed, 1)
        wait_for_runs(runs, 2)
    expect("events", runs, [Closed("17"), Opened("17")])
    expect("dead letter", (dead.type, dead.text), ("frozen", '{"account": "17"}'))


@scene
def object_message_is_read_as_data(stage):
    urls, runs = parse_failover_urls(stage.target.java_url or stage.url), []
    if not uses_java(urls):
        raise NotApplicable("a Java client")
    if find_spec("javaobj") is None:
        raise NotApplicable("the extra java-objects")
    from jpype import JClass  # the other scenes run without JPype

    from tests.acceptance.java_program import exposes_objects, java_program

    def book(order: dict):
        runs.append(order)

    with java_program(urls.endpoints[0]) as java:
        if not exposes_objects(stage, java):
            raise NotApplicable("a client that exposes an ObjectMessage's bytes")
        total = JClass("java.math.BigDecimal")("9.50")
        orders = [JClass("java.util.HashMap")({"orderNo": number, "total": total}) for number in ("1", "1", "", "2")]
        java.send_objects(stage.source, orders)
    with stage.worker(book, decode=decoders.java_object, id_from="body.orderNo"):
        (dead,) = stage.receive(stage.failed, 1)
        wait_for_runs(runs, 2)
    expect("orders", runs, [{"orderNo": number, "total": Decimal("9.50")} for number in "12"])
    expect("dead letter", (dead.kind, decoders.java_object(dead)), (MessageKind.OBJECT, {"orderNo": "", "total": Decimal("9.50")}))
