"""Triggers with `decode=`: validation, batches, joins, keys, `by_type` and the settings file."""

import subprocess
import sys
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from fractions import Fraction
from typing import Annotated, Any, Literal

import msgspec
import pytest
from pydantic import AfterValidator, BaseModel, Discriminator, RootModel, TypeAdapter, create_model

from jmsclient import ConfigurationError, Message, MessageFormatError, MessageKind, Retry, TriggerOptions, Worker
from jmsclient.decoders import by_type, java_object
from tests.support.java_objects import JAVA_OBJECTS
from tests.support.typed_triggers import error_texts, recording_worker


class Opened(BaseModel):
    account: str


class Closed(BaseModel):
    account: str


@dataclass
class Line:
    quantity: int


class Order(msgspec.Struct):
    total: Decimal
    due: date


KINDS = {"opened": Opened, "closed": Closed}
EVENT = {"account": "17"}


def fraction(message):
    return Fraction(message.text)


@pytest.mark.parametrize(
    ("hint", "decoded", "expected"),
    [
        (Line, {"quantity": 2}, Line(2)),
        (Opened, b'{"account": "17"}', Opened(**EVENT)),
        (Line | None, None, None),
        (list[Line], [{"quantity": 2}], [Line(2)]),
        (list[Line], [Line(2)], [Line(2)]),
        (dict[str, Line], {"a": Line(2)}, {"a": Line(2)}),
        (dict[str, set[int]], {"a": {1}}, {"a": {1}}),
        (RootModel[list[int]], [1], RootModel[list[int]]([1])),
        (str, "ü".encode(), "ü"),
        (int, 7, 7),
        (Any, [1], [1]),
        (Fraction, Fraction(1, 2), Fraction(1, 2)),
    ],
)
@pytest.mark.slow_except(3)
def test_plain_data_is_converted_and_other_objects_are_passed(jms, hint, decoded, expected):
    worker, bodies = recording_worker(hint, decode=lambda message: decoded)
    jms.run(worker)
    jms.send("in", "raw")
    assert (error_texts(jms), bodies) == ([], [expected])


@pytest.mark.parametrize(
    ("hint", "decoded", "problem"),
    [
        (Line, {"quantity": "2"}, "field 'quantity' of Line is a str, expected int"),
        (list[Line], [{}], "field '[0].quantity' is missing"),
        (Fraction, None, "the body is a None, expected Fraction"),
        (dict, Decimal(1), "the body is a Decimal, expected dict"),
    ],
)
def test_invalid_data_is_dead_lettered_with_the_original_body(jms, hint, decoded, problem):
    jms.run(recording_worker(hint, decode=lambda message: decoded)[0])
    jms.send("in", "raw")
    assert (error_texts(jms), jms.dead_letters[0].body) == ([problem], "raw")


def test_message_whose_decoder_raises_fails_alone_in_its_batch(jms):
    worker, batches = recording_worker(list[Fraction], decode=fraction, batch=3)
    for text in ("1/2", "1/0", "1/3"):
        jms.send("in", text)
    jms.run(worker)
    assert error_texts(jms) == ["the body is invalid: decode raised ZeroDivisionError: Fraction(1, 0)"]
    assert [body for batch in batches for body in batch] == [Fraction(1, 2), Fraction(1, 3)]


def test_async_join_gets_decoded_bodies(jms, tmp_path):
    worker, sums = Worker(history=f"sqlite:{tmp_path}/history.db"), []

    @worker.join(["a", "b"], "and", "order", 60, decode=fraction)
    async def add(parts: list[Fraction]):
        sums.append(sum(parts))

    jms.run(worker)
    for queue in "ab":
        jms.send(queue, "1/2", properties={"order": 1})
    assert (error_texts(jms), sums) == ([], [1])


def account_of(event: Opened):
    return event.account


@pytest.mark.parametrize(
    ("id_from", "order_by", "key_decodes"),
    [("body.account", "body.account", 1), (account_of, account_of, 1), ("type", "body.account", 1), ("type", "type", 0)],
)
def test_body_is_decoded_once_for_both_keys_and_once_per_attempt(jms, id_from, order_by, key_decodes):
    worker, decoded, accounts = Worker(history="memory:"), [], []

    def decode(message):
        decoded.append(message.text)
        return {"account": message.text}

    @worker.trigger("in", decode=decode, id_from=id_from, order_by=order_by, concurrency=2, retry=Retry(1, first=0))
    def handle(event: dict):
        accounts.append(event.pop("account"))
        if len(accounts) == 1:
            raise ConnectionRefusedError

    jms.run(worker)
    jms.send("in", "17", type="opened")
    assert (error_texts(jms), accounts, len(decoded)) == ([], ["17", "17"], key_decodes + 2)


def test_decoder_that_raises_gives_no_key(jms):
    jms.run(recording_worker(Fraction, decode=fraction, id_from="body", order_by="body")[0])
    jms.send("in", "1/0")
    assert "decode raised ZeroDivisionError" in error_texts(jms)[0]
    assert jms.dead_letters[0].properties["JMS_jmsclient_reason"] == "no_key"


def test_body_check_compares_raw_bodies(jms):
    options = TriggerOptions(body_check=True)
    worker, bodies = recording_worker(
        str, decode=lambda message: message.text.lower(), id_from="body", options=options, in_doubt="dead_letter"
    )
    jms.run(worker)
    for text in "aaA":
        jms.send("in", text)
    assert ([dead.body for dead in jms.dead_letters], bodies) == (["A"], ["a"])


def test_java_object_gives_the_key_and_the_body(jms):
    worker, bodies = recording_worker(Order, decode=java_object, id_from="body.orderNo")
    jms.run(worker)
    for name in ("order", "order", "cycle"):
        jms.send("in", JAVA_OBJECTS[name], kind=MessageKind.OBJECT)
    assert [(dead.kind, dead.body) for dead in jms.dead_letters] == [(MessageKind.OBJECT, JAVA_OBJECTS["cycle"])]
    assert bodies == [Order(Decimal("12345678901234567.10"), date(2030, 1, 31))]


@pytest.mark.parametrize(("hint", "id_from"), [(str, None), (dict, None), (Opened, None), (bytes, "body.orderNo")])
def test_java_object_without_a_decoder_names_the_remedy(jms, hint, id_from):
    jms.run(recording_worker(hint, id_from=id_from)[0])
    jms.send("in", JAVA_OBJECTS["order"], kind=MessageKind.OBJECT)
    assert "read it with decode=java_object" in error_texts(jms)[0]


def test_by_type_keeps_the_order_and_names_an_unknown_kind(jms):
    worker, bodies = recording_worker(Opened | Closed, decode=by_type(KINDS), id_from="[type, body.account]")
    jms.run(worker)
    for kind in ("closed", "frozen", "opened", "closed", None):
        jms.send("in", EVENT, type=kind)
    problems = {text.partition(";")[0] for text in error_texts(jms)}
    assert problems == {"the message has the unknown JMSType 'frozen'", "the message has no JMSType"}
    assert bodies == [Closed(**EVENT), Opened(**EVENT)]


def test_by_type_reads_a_property_and_keeps_the_type_of_its_default(jms):
    decode = by_type({1: Closed, 2: lambda message: {"quantity": 2}}, property="_type", default=dict)
    worker, bodies = recording_worker(Opened | Closed | Line | dict, decode=decode)
    jms.run(worker)
    for kind in ("1", 2, 3):
        jms.send("in", EVENT, properties={"_type": kind})
    assert (error_texts(jms), bodies) == ([], [Closed(**EVENT), Line(2), EVENT])


def test_by_type_can_pass_the_message():
    message = Message("text")
    assert by_type(KINDS, default=Message)(message) is message


@pytest.mark.parametrize("changes", [{"types": {}}, {"types": [Opened]}, {"default": Fraction}, {"default": "x"}, {"property": ""}])
def test_by_type_refuses_unusable_arguments(changes):
    with pytest.raises(ConfigurationError, match="by_type"):
        by_type(**{"types": KINDS} | changes)


async def async_decoder(message): ...


@pytest.mark.parametrize("decode", ["app:decode", lambda: None, async_decoder])
def test_unusable_decoder_is_refused(jms, decode):
    with pytest.raises(ConfigurationError, match="decode="):
        jms.run(recording_worker(dict, decode=decode)[0])


def test_settings_file_names_a_decoder_that_is_defined_after_the_handler(jms, tmp_path, monkeypatch):
    (tmp_path / "settings.toml").write_text('[triggers.in]\ndecode = "late_module:fraction"')
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(tmp_path / "settings.toml"))
    worker, bodies = recording_worker(Fraction | Opened | Closed)
    monkeypatch.setitem(sys.modules, "late_module", sys.modules[__name__])
    jms.run(worker)
    jms.send("in", "1/2")
    assert (error_texts(jms), bodies) == ([], [Fraction(1, 2)])


@pytest.mark.parametrize(
    "hint",
    [
        Opened | Closed,
        Opened | Closed | Line | None,
        create_model("Noted", __base__=Opened, note=(str, "")) | Closed,
        create_model("Envelope", event=(Opened | Closed, ...)),
    ],
)
def test_look_alike_models_are_refused(hint):
    with pytest.raises(ConfigurationError, match="Closed could be read as"):
        recording_worker(hint)


def test_models_with_a_discriminating_field_cause_no_warning(jms):
    first, second = (create_model(name, kind=(Literal[name], name)) for name in "AB")
    worker, bodies = recording_worker(first | second)
    jms.run(worker)
    jms.send("in", second())
    assert (error_texts(jms), bodies) == ([], [second()])


def wrapping_decoder(message):
    try:
        return Opened(**message.body)
    except ValueError as error:
        raise MessageFormatError(f"bad claim: {error}") from error


TAGGED = Annotated[create_model("A", kind=(Literal["a"], ...)) | create_model("B", kind=(Literal["b"], ...)), Discriminator("kind")]


@pytest.mark.parametrize("id_from", [None, "body.kind"])
@pytest.mark.parametrize(
    "decode",
    [
        wrapping_decoder,
        lambda message: Opened(**message.body),
        lambda message: TypeAdapter(TAGGED).validate_python(message.body),
        lambda message: TypeAdapter(dict[str, Annotated[str, AfterValidator(lambda text: int(text) + 1)]]).validate_python(
            message.body
        ),
        lambda message: msgspec.convert(message.body, dict[str, Literal["a"]]),
    ],
)
@pytest.mark.slow_except(2)
def test_validation_error_of_a_decoder_shows_no_values(jms, caplog, decode, id_from):
    jms.run(recording_worker(Any, decode=decode, id_from=id_from)[0])
    jms.send("in", {"kind": "asthma"})
    (text,) = error_texts(jms)
    assert text.startswith(("the body is invalid: field", "the body is invalid: Invalid enum value - at"))
    assert text in caplog.text
    assert "asthma" not in caplog.text


SCRIPT = """
from jmsclient import Worker
from jmsclient.testing import Jms
worker = Worker()
def decode(message):
    return __name__
@worker.trigger("in")
def handle(module: str):
    print(module)
if __name__ == "__main__":
    with Jms() as jms:
        jms.run(worker)
        jms.send("in", "text")
        jms.settled()
"""


@pytest.mark.slow
def test_settings_file_finds_a_decoder_in_the_running_script(tmp_path, monkeypatch):
    (tmp_path / "app.py").write_text(SCRIPT)
    (tmp_path / "settings.toml").write_text('[triggers.in]\ndecode = "app:decode"')
    monkeypatch.setenv("JMSCLIENT_CONFIG", str(tmp_path / "settings.toml"))
    assert subprocess.check_output([sys.executable, "app.py"], cwd=tmp_path, text=True, timeout=60) == "__main__\n"
