"""A pydantic body arrives equal, or its handler gets a warning at declaration."""

from dataclasses import make_dataclass
from typing import Annotated

import pytest
from pydantic import (
    AliasChoices,
    BaseModel,
    Field,
    Json,
    PlainSerializer,
    RootModel,
    SecretStr,
    computed_field,
    create_model,
    field_serializer,
    model_serializer,
)

from jmsclient import Message, MessageFormatError, Worker


def model(hint, default=...):
    return create_model("Body", value=(hint, default))


def declare(hint):
    def handle(body: hint): ...

    Worker().trigger("orders")(handle)


class Computed(BaseModel, extra="forbid"):
    @computed_field
    def total(self) -> int:
        return 1


class Revealed(BaseModel):
    value: SecretStr
    child: "Revealed | None" = None

    @field_serializer("value")
    def reveal(self, value):
        return value.get_secret_value()


class ByName(BaseModel, populate_by_name=True):
    value: str = Field(validation_alias="Value")


class Code(BaseModel):
    value: str

    @model_serializer
    def as_text(self):
        return self.value


@pytest.mark.parametrize(
    ("hint", "problem"),
    [
        (model(int, Field(0, serialization_alias="Value")), "Body.value is sent as 'Value'"),
        (model(int, Field(0, validation_alias="Value")), "Body.value is sent as 'value'"),
        (model(Json[list[int]]), "Body.value is read from JSON text"),
        (Computed, "forbids extra fields"),
        (dict[int | str, int], "keys of type"),
        (model(dict[str | None, int]), "keys of type"),
    ],
)
def test_field_that_cannot_arrive_equal_gets_a_warning(hint, problem):
    with pytest.warns(UserWarning, match=problem):
        declare(hint)


@pytest.mark.parametrize(
    "body",
    [
        Revealed(value="tea", child=Revealed(value="milk")),
        model(Annotated[SecretStr, PlainSerializer(SecretStr.get_secret_value)])(value="tea"),
        model(Annotated[SecretStr, PlainSerializer(SecretStr.get_secret_value)] | None)(value="tea"),
        model(str, Field(alias="Value"))(Value="tea"),
        model(str, Field(validation_alias=AliasChoices("value", "Value")))(value="tea"),
        ByName(value="tea"),
        RootModel[list[int]]([1, 2]),
        RootModel[int](1),
    ],
)
def test_model_arrives_equal_without_a_warning(body):
    declare(type(body))
    assert Message(body).get_body(type(body)) == body


def test_model_may_serialize_itself_as_text():
    assert Message({"code": Code(value="tea")}).body == {"code": "tea"}


def test_bytes_in_a_root_model_are_refused():
    with pytest.raises(MessageFormatError, match="is bytes"):
        Message(RootModel[list[bytes]]([b"tea"]))


def test_secret_that_would_be_masked_is_not_sent():
    login = model(SecretStr)(value="tea")
    for body in (login, {"logins": [login]}, make_dataclass("Outer", [("login", type(login))])(login)):
        with pytest.raises(MessageFormatError, match="secret field"):
            Message(body).content.body()
    assert Message(model(str)(value="*" * 10)).body == {"value": "*" * 10}


@pytest.mark.parametrize(
    ("hint", "sent"),
    [
        (Annotated[SecretStr, PlainSerializer(SecretStr.get_secret_value, when_used="json")], {"value": "tea"}),
        (Annotated[SecretStr, Field(exclude=True)], {}),
    ],
)
def test_secret_that_is_not_masked_is_sent_beside_asterisks(hint, sent):
    order = create_model("Order", card=(str, ...), login=(model(hint), ...))(card="************1234", login={"value": "tea"})
    assert Message(order).body == {"card": "************1234", "login": sent}


def test_computed_secret_is_not_sent():
    class Login(BaseModel):
        @computed_field
        def tokens(self) -> list[SecretStr]:
            return [SecretStr("tea")]

    with pytest.raises(MessageFormatError, match="secret field"):
        Message(Login()).content.body()
