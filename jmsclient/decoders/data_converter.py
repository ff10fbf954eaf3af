"""Converts a decoder's plain data to a body type, and warns once if a union has to guess."""

from __future__ import annotations

import warnings
from typing import Any

from jmsclient.decoders.java_unions import JavaPlan
from jmsclient.events import logger_of
from jmsclient.message import Message
from jmsclient.message.annotations import resolve_alias
from jmsclient.message.java_bean import JavaBean
from jmsclient.message.lossy_fields import lossy_fields
from jmsclient.message.typed_bodies import body_error, is_java_object, model_converter, value_converter
from jmsclient.message.typed_fields import FieldError, FieldPlan


class DataConverter:
    """Converts to one type. It warns at a message, because only a decoder's result shows whether a union has to guess."""

    def __init__(self, hint: Any) -> None:
        self._hint = dict if resolve_alias(hint) in (dict[str, Any], dict[str, object]) else resolve_alias(hint)
        self._convert = value_converter(hint)
        self._convert_java = JavaPlan(self.guessed).converter(self._hint)
        self._checked: list[Any] = []
        self._unreported = dict.fromkeys(_look_alikes(hint), True)
        """The descriptions of look-alike members that have caused no warning yet."""

    def convert(self, data: Any, message: Message) -> Any:
        """Convert the data that a decoder read from this message. Raises MessageFormatError."""
        if (type(data) is JavaBean or is_java_object(message.content)) and isinstance(data, dict | list):
            return self.convert_java(data)
        self.guessed(self._hint)
        return self._convert(data)

    def convert_java(self, data: Any) -> Any:
        """Convert Java's values, which nested models get as they are instead of as JSON. Raises MessageFormatError."""
        try:
            return self._convert_java(data)
        except FieldError as error:
            raise body_error(error, self._hint) from error.__cause__

    def guessed(self, hint: Any) -> None:
        """Warn of the look-alike members in this type, which is the body's type or a part of it."""
        if not self._unreported or hint in self._checked:
            return
        self._checked.append(hint)
        for problem in _look_alikes(hint):
            if self._unreported.pop(problem, False):
                advice = "choose the class with by_type or in the decoder, or name it like the Java class"
                try:
                    warnings.warn(f"{problem}, so a decoded body may not arrive as it was sent; {advice}", stacklevel=1)
                except UserWarning as warning:  # a filter that turns warnings into errors must not fail the message
                    logger_of("trigger").warning("%s", warning)


def _look_alikes(hint: Any) -> list[str]:
    problems = list(lossy_fields(hint, []))
    FieldPlan(model_converter, problems).converter(hint)
    return [problem for problem in problems if " look alike in " in problem]
