"""XML as a handler's body, as a sent body and as the source of a key."""

import gzip
from xml.etree.ElementTree import Element, fromstring, register_namespace

import pytest
from pydantic_xml import BaseXmlModel, attr, element, wrapped

from jmsclient import ConfigurationError, Delivery, Message, MessageFormatError, Worker, connect
from jmsclient.decoders import by_type
from jmsclient.message import xml_limits
from jmsclient.trigger.declaration.binding import bind
from jmsclient.trigger.declaration.keys import key_function
from tests.support.typed_triggers import error_texts, recording_worker


class Order(BaseXmlModel):
    name: str = element()


class Refund(BaseXmlModel):
    name: str = element()


ORDER = "<Order><name>Zoë</name></Order>"
PAYMENT = '<Pay xmlns="urn:a" xmlns:b="http://b/c" no="1"><Id>\n 2 </Id><Tx/><Tx to="a/@b" b:no="3"><Id>4</Id></Tx></Pay>'


def declared(encoding):
    return f'<?xml version="1.0" encoding="{encoding}"?>{ORDER}'


@pytest.mark.parametrize(
    "message",
    [
        *(Message(declared(name).encode(name)) for name in ("UTF-8", "ISO-8859-1", "UTF-16", "UTF-32", "IBM500", "GB18030")),
        *(Message(declared(name).encode(codec)) for name, codec in (("IBM01140", "cp1140"), ("IBM00858", "cp858"))),
        Message(declared("UTF-16")),
        Message("\ufeff\n" + declared("ISO-8859-1")),
        Message(declared("ISO-8859-1").encode(), content_type="text/xml; charset=utf-8"),
        Message(gzip.compress(ORDER.encode()), content_encoding="gzip"),
        Message('<!DOCTYPE Order [<!ENTITY e "ë"><!ENTITY n "o&e;">]><Order><name>Z<!-- &x; -->&n;</name></Order>'),
        Message(f'<!DOCTYPE Order SYSTEM "order.dtd">{ORDER}'),
    ],
)
def test_element_model_and_key_read_the_same_text(message):
    assert message.get_body(Element).findtext("name") == "Zoë"
    assert message.get_body(Refund | Order) == Order(name="Zoë")
    assert key_function("id_from", "xpath:name")(message) == "Zoë"


def test_trigger_takes_models_from_xml_and_json(jms):
    worker, bodies = recording_worker(Order | Refund)
    jms.run(worker)
    for body in (Refund(name="a"), {"name": "b"}, "<Order/>"):
        jms.send("in", body)
    assert error_texts(jms)[0].startswith("the body is invalid: field 'name': Field required; root element not found")
    assert bodies == [Refund(name="a"), Order(name="b")]


def test_trigger_skips_duplicates_by_xpath_and_sends_xml(jms):
    worker = Worker(history="memory:")

    @worker.trigger("in", id_from="xpath:.//{*}name", order_by="xpath:name", concurrency=2)
    def pay(order: Element, delivery: Delivery):
        delivery.send("out", order)
        delivery.send("out", Order(name=order.findtext("name")))

    jms.run(worker)
    for body in (ORDER, ORDER.encode(), "<Order/>", "<Order>"):
        jms.send("in", body)
    assert [message.body for message in jms.sent("out")] == [ORDER, ORDER]
    assert {dead.body for dead in jms.dead_letters} == {"<Order/>", "<Order>"}


def test_child_is_sent_without_its_tail_and_with_its_carriage_returns():
    child = fromstring("<a><b>&#13;</b>tail</a>")[0]
    assert (Message(child).text, child.tail) == ("<b>&#13;</b>", "tail")


@pytest.mark.parametrize("body", [Element("a b"), Element("a", b=1), Element("a", b="\0"), Order(name="\1")])
def test_malformed_xml_is_not_sent(body):
    with pytest.raises(MessageFormatError, match="cannot be written as XML"):
        Message(body)


def test_send_many_refuses_one_element():
    with connect("embedded:") as connection, pytest.raises(ConfigurationError, match="got one Element"):
        connection.create_session().create_producer("out").send_many(fromstring(ORDER))


def test_optional_element_is_refused_unless_it_is_keyword_only():
    def unclear(message: Message, order: Element | None = None): ...

    def handle(message: Message, *, template: Element | None = None):
        return template is None

    with pytest.raises(ConfigurationError, match="'order' would keep its default"):
        bind(unclear)
    assert bind(handle)(Message(ORDER), None)


NESTED_ENTITIES = '<!ENTITY e0 "">' + "".join(f'<!ENTITY e{level + 1} "{f"&e{level};" * 10}">' for level in range(9))
REFUSED = {
    "no element found": "",
    "not XML text": None,
    "unbound prefix": "<p:a/>",
    "expand to more": f"<!DOCTYPE a [{NESTED_ENTITIES}]><a>&e9;</a>",
    "1,000,000 characters": f'<!DOCTYPE a [<!ENTITY e "{"x" * 2000}">]><a b="{"&e;" * 2000}"/>',
    "default attributes": f'<!DOCTYPE a [<!ATTLIST b c CDATA "{"x" * 2000}">]><a>{"<b/>" * 2000}</a>',
    "has not declared": '<!DOCTYPE a [<!ENTITY e "&e;">]><a>&e;</a>',
    "more than 200 entities": f"<!DOCTYPE a [{'<!ATTLIST a b CDATA #IMPLIED>' * 201}]><a/>",
    "100 levels": "<a>" * 101 + "</a>" * 101,
    "namespace of more": f'<a xmlns="{"x" * 501}"/>',
    "elements and attributes": f"<a>{'<b/>' * 5000}</a>",
}


@pytest.mark.parametrize("problem", REFUSED)
def test_invalid_or_excessive_xml_is_refused(problem, monkeypatch):
    monkeypatch.setattr(xml_limits, "MAX_NODES", 5000)
    with pytest.raises(MessageFormatError, match=problem):
        Message(REFUSED[problem]).get_body(Element)


@pytest.mark.parametrize("hint", [Element, Order])
@pytest.mark.parametrize("doctype", ['SYSTEM "{}"', '[<!ENTITY e SYSTEM "{}">]', '[<!ENTITY % p SYSTEM "{}"> %p;]'])
def test_external_file_is_never_loaded(tmp_path, hint, doctype):
    (dtd := tmp_path / "order.dtd").write_text('<!ENTITY e "loaded">')
    with pytest.raises(MessageFormatError, match="never loaded"):
        Message(f'<!DOCTYPE Order {doctype.format(dtd.as_uri())}><Order id="&e;"/>').get_body(hint)


@pytest.mark.parametrize(
    ("path", "key"),
    [
        ("@no", "1"),
        ("./@no", "1"),
        ("{urn:a}Tx/@{http://b/c}no", "3"),
        ("*[@to='a/@b']/{*}Id", "4"),
        ("{urn:a}Tx[last()]/*", "4"),
    ],
)
def test_xpath_selects_its_match(path, key):
    assert key_function("id_from", f"xpath:{path}")(Message(PAYMENT)) == key


@pytest.mark.parametrize("path", ["", "/Pay/Id", "//Id", "p:Id", "Id/text()", "Id[", "a|b", ".//@no", "Id/@", "@no/Id", "Id/"])
def test_unsupported_xpath_is_refused(path):
    with pytest.raises(ConfigurationError, match="not a path that ElementTree supports"):
        key_function("id_from", f"xpath:{path}")


@pytest.mark.parametrize(("decoded", "key"), [(ORDER.encode(), "Zoë"), (fromstring(ORDER), "Zoë"), ({}, "raw"), (object(), "raw")])
def test_xpath_reads_decoded_xml_or_else_the_raw_body(decoded, key):
    assert key_function("id_from", "xpath:name", lambda message: decoded)(Message("<a><name>raw</name></a>")) == key


def model_with(hint, field, **options):
    class Basket(BaseXmlModel, **options):
        item: hint = field

    return Basket


@pytest.mark.parametrize(
    ("hint", "field"), [(int, element(default=0)), (list[int], element()), (Order | None, None), (int, wrapped("a", default=0))]
)
def test_model_that_would_drop_elements_is_refused(hint, field):
    basket = model_with(hint, field)
    for declare in (
        lambda: recording_worker(basket),
        lambda: recording_worker(list[model_with(list[basket], element(), search_mode="unordered")], batch=2),
        lambda: recording_worker(basket, decode=by_type({"basket": basket})),
        lambda: by_type({"order": Order}, default=basket),
    ):
        with pytest.raises(ConfigurationError, match=r"Basket .*search_mode"):
            declare()


def test_model_that_has_chosen_or_has_no_optional_element_causes_no_warning(recwarn):
    for options in ({"search_mode": "unordered"}, {"search_mode": "strict"}, {"extra": "forbid"}):
        recording_worker(model_with(int, element(default=0), **options))
    recording_worker(model_with(int, attr(default=0)))
    assert not recwarn.list


def test_registered_default_namespace_does_not_hide_unqualified_children(monkeypatch):
    basket = model_with(str, element(default=""), tag="{urn:shop}Basket")
    monkeypatch.setitem(register_namespace._namespace_map, "urn:shop", "")
    assert Message('<s:Basket xmlns:s="urn:shop"><item>a&#13;&lt;</item></s:Basket>').get_body(basket).item == "a\r<"


@pytest.mark.parametrize(
    ("body", "charset", "headers"),
    [
        (ORDER.encode("latin-1"), "ISO-8859-1", {}),
        (ORDER.encode("utf-16-be"), '"UTF-16BE"', {}),
        (gzip.compress(ORDER.encode("cp500"), mtime=0), "IBM500", {"content_encoding": "gzip", "content_type": "text/xml"}),
        (ORDER.encode(), "ISO-8859-1", {"content_type": "text/xml; charset=utf-8"}),
        (declared("UTF-8").encode(), "ISO-8859-1", {}),
        (ORDER.encode("utf-8-sig"), "ISO-8859-1", {}),
        (ORDER.encode(), "unknown", {}),
    ],
)
def test_soap_charset_applies_if_nothing_else_names_one(body, charset, headers):
    message = Message(body, properties={"SOAPJMS_contentType": f"text/xml; charset={charset}"}, **headers)
    assert message.get_body(Order).name == "Zoë"


def test_windows_31j_is_read_and_written():
    text = declared("Windows-31J").replace("Zoë", "①髙")
    assert Message(text.encode("cp932")).get_body(Order).name == "①髙"
    assert Message(text).get_body(bytes | None) == text.encode("cp932")


def test_error_names_only_the_first_invalid_items():
    with pytest.raises(MessageFormatError, match=r"'item.9': [^;]*; and 490 more$"):
        Message(f"<Basket>{'<item>x</item>' * 500}</Basket>").get_body(model_with(list[int], element()))


@pytest.mark.parametrize("child", ["<p:t{0}/>", '<t p:a{0}=""/>', '<t xmlns="{1}{0}"/>'])
def test_only_different_names_count_towards_their_limit(monkeypatch, child):
    def parse(numbers):
        return Message(f'<a xmlns:p="{"x" * 400}">{"".join(child.format(n, "x" * 400) for n in numbers)}</a>').get_body(Element)

    monkeypatch.setattr(xml_limits, "MAX_NAME_CHARACTERS", 5000)
    assert len(parse([1] * 50)) == 50
    with pytest.raises(MessageFormatError, match="different names"):
        parse(range(50))
