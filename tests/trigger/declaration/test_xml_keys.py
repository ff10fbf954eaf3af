"""An `xpath:` key tells different elements apart."""

import random
from xml.etree.ElementTree import fromstring
from xml.sax.saxutils import escape, quoteattr

import pytest

from jmsclient import Message, MessageFormatError
from jmsclient.trigger.declaration.keys import key_function

TEXTS = ["", "1", "2", "12", "1 2", "<a>1</a>", "&lt;", "<", '1" y="2', "1" * 200]
NAMES = ["a", "b"]
XSI = "http://www.w3.org/2001/XMLSchema-instance"


def key_of(text, path="*"):
    return key_function("id_from", f"xpath:{path}")(Message(f"<root>{text}</root>"))


def content(choices, depth=2):
    """Build a name, attributes, text and children with their tails from a stream of numbers."""

    def pick(options):
        return options[next(choices) % len(options)]

    attributes = tuple((name, pick(TEXTS)) for name in pick(["", "x", "y", "xy"]))
    children = tuple((content(choices, depth - 1), pick(TEXTS)) for _ in range(pick([0, 1, 2]) if depth else 0))
    return pick(NAMES), attributes, pick(TEXTS), children


def spelling(element, generator):
    """Write content with random namespaces, prefixes, attribute order, indentation, comments and escapes."""

    def padded(text):
        before, after = generator.choices(["", "\n  ", "\r\n\t", "<!-- note -->"], k=2)
        return before + generator.choice([escape(text), f"<![CDATA[{text}]]>"]) + after

    name, attributes, text, children = element
    namespace = generator.choice(["", "urn:a", "urn:b"])
    prefix = generator.choice(["", "p", "q"]) if namespace else ""
    tag, declaration = (f"{prefix}:{name}", f"xmlns:{prefix}") if prefix else (name, "xmlns")
    pairs = generator.sample([*attributes, (declaration, namespace)], len(attributes) + 1)
    inside = padded(text) + "".join(spelling(child, generator) + padded(tail) for child, tail in children)
    return f"<{tag} {' '.join(f'{key}={quoteattr(value)}' for key, value in pairs)}>{inside}</{tag}>"


def test_keys_are_equal_exactly_when_the_content_is():
    generator, keys, contents = random.Random(1), {}, {}
    choices = [0] * 50
    for _ in range(600):  # change one choice at a time, so that many elements differ only slightly
        choices[generator.randrange(25)] = generator.randrange(60)
        element = content(iter(choices))
        for _ in range(2):
            key = key_of(f"<Key>0{spelling(element, generator)}</Key>")
            assert (keys.setdefault(element, key), contents.setdefault(key, element)) == (key, element)
    assert len(keys) > 100


def test_stored_forms_do_not_change():
    assert key_of('<Key v="1">\n <Shop> 1 </Shop>\n <No of="a"/>\n</Key>') == '<Key v="1"><Shop>1</Shop><No of="a"></No></Key>'
    assert key_of('<Key v="1"> 1 <!-- note -->2 </Key>') == "1 2"
    assert key_of(f"<a><b/>{'1' * 200}</a>") == "<#5635930a8506ad56f1339f08bc2aabd33be9aec4753a94b23f69ff8339351ce8>"


def test_only_nil_and_the_local_type_remain_of_the_schema_attributes():
    key = key_of(
        f'<Key xmlns="urn:a" xmlns:i="{XSI}" xmlns:p="urn:p" i:schemaLocation="urn:a a.xsd">'
        '<No i:type="p:Iban" p:of="b">1</No><Shop i:nil="true"/></Key>'
    )
    assert key == '<Key><No of="b" xsi:type="Iban">1</No><Shop xsi:nil="true"></Shop></Key>'


def test_order_key_does_not_depend_on_the_namespace():
    order_key = key_function("order_by", "xpath:{*}Id")
    assert len({order_key(Message(f'<Acct xmlns="urn:{kind}"><Id><Iban>1</Iban></Id></Acct>')) for kind in "ab"}) == 1


@pytest.mark.parametrize(
    "child", ["<No/>", '<No id=""> </No>', '<No xmlns:i="http://www.w3.org/2001/XMLSchema-instance" i:nil="1"/>']
)
def test_empty_children_are_no_key(child):
    with pytest.raises(MessageFormatError, match="missing or empty"):
        key_of(f"<Key>{child}</Key>")


@pytest.mark.parametrize("path", [".//Id", "Id/@no"])
def test_different_matches_give_no_key(path):
    find = key_function("id_from", f"xpath:{path}")
    assert find(Message('<a><Id no="1">1</Id><Id no="1">1</Id></a>')) == "1"
    with pytest.raises(MessageFormatError, match="matches different values"):
        find(Message('<a><Id no="1">1</Id><Id no="2">2</Id></a>'))


@pytest.mark.parametrize(
    "path",
    ["t[2]", "t[last()]", "t[last()-1]/u[1]", ".//u[2]/..", "*[2]", "t[@x='[1]/'][3]", "t[1]/../{u:/}v[ 1 ]", "t[2]//{*}u[1]"],
)
def test_position_selects_what_elementtree_selects(path):
    text = '<t n="1"/><v xmlns="u:/" n="2"/><t n="3"><u n="4"/><u n="5"/></t><t n="6" x="[1]/"/>'
    assert key_of(text, f"{path}/@n") == fromstring(f"<root>{text}</root>").find(path).get("n")
