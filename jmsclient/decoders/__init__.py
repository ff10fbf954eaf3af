"""Decoders for a trigger's `decode=` setting. A decoder is any function that takes a `Message` and returns its body."""

from typing import TYPE_CHECKING

from jmsclient.decoders.dotnet import dotnet_string
from jmsclient.decoders.jackson_json import jackson
from jmsclient.decoders.type_decoder import by_type
from jmsclient.errors import ConfigurationError
from jmsclient.message.java_bean import JavaBean

__all__ = ["JavaBean", "by_type", "dotnet_string", "jackson", "java_object"]

if TYPE_CHECKING:
    from jmsclient.decoders.java_stream import java_object
else:

    def __getattr__(name: str) -> object:
        """Import `java_object` on request, so that a missing extra stops the program at its start and fails no message."""
        if name != "java_object":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        try:
            from jmsclient.decoders.java_stream import java_object
        except ModuleNotFoundError as error:
            raise ConfigurationError(
                "java_object: the package javaobj-py3 is not installed; run: pip install 'jmsclient[java-objects]'"
            ) from error
        return java_object
