"""Parses and validates the parameters of a `jvm:` URL, without starting Java."""

from __future__ import annotations

import glob
import math
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass

from jmsclient.errors import ConfigurationError
from jmsclient.urls.parameters import UrlParameters
from jmsclient.urls.redaction import parameter_label
from jmsclient_jvm.errors import MissingRequirementError

PARAMETERS = (
    "classpath",
    "factory",
    "transactions",
    "sessions",
    "poll_interval",
    "timed_receive",
    "client_prefetch",
    "profile",
    "insecure_plain",
    "obey_defreada",
    "check_addresses",
)
_TLS_NAME = re.compile(r"(?i)tls|ssl|store|cert|^ca_?file|^key_|verify")
_TLS_ADVICE = (
    "for TLS, artemis:, openwire: and ibmmq: URLs take tls=yes, and PEM files as ca_file, cert_file and key_file. "
    "Other clients take their own TLS address, such as t3s:, nsps: or emss:, and Java's javax.net.ssl options"
)
_CLASSPATH_ENTRY = re.compile(r"\s*(?:[A-Za-z]:(?=[/\\]))?[^,;:]+")


@dataclass(frozen=True, kw_only=True, slots=True, repr=False)
class JvmSettings:
    """The settings of one connection. None stands for the profile's default. There is no repr, because values may be secrets."""

    classpath: tuple[str, ...]
    factory: str
    properties: Mapping[str, str]
    jndi: Mapping[str, str]
    transactions: bool
    sessions: int | None
    poll_interval: float | None
    timed_receive: bool
    client_prefetch: bool | None
    detects_profile: bool
    insecure_plain: bool
    check_addresses: bool


def parse_settings(parameters: Mapping[str, str]) -> JvmSettings:
    """Return the settings for these URL parameters. Raises ConfigurationError."""
    for name in parameters:
        if name not in PARAMETERS and not name.startswith(("set.", "jndi.")):
            advice = f"use {', '.join(PARAMETERS)}, set.PROPERTY or jndi.PROPERTY"
            label = parameter_label(name, parameters)
            raise ConfigurationError(f"unknown URL parameter {label}; {_TLS_ADVICE if _TLS_NAME.search(name) else advice}")
    if not parameters.get("factory"):
        raise ConfigurationError("the URL names no connection factory; add factory= with a class, a JNDI name or module:function")
    obeys_defreada(parameters)  # refuse a bad value now, although only IBM MQ's profile reads it
    url_parameters = UrlParameters(parameters, hide_values=True)
    return JvmSettings(
        factory=parameters["factory"],
        properties=_prefixed(parameters, "set."),
        jndi=_prefixed(parameters, "jndi."),
        transactions=url_parameters.boolean("transactions", default=True),
        sessions=url_parameters.integer("sessions", None, "a positive integer", lambda value: value > 0),
        poll_interval=url_parameters.number("poll_interval", None, "a positive number", lambda value: 0 < value < math.inf),
        timed_receive=url_parameters.boolean("timed_receive", default=True),
        client_prefetch=url_parameters.choice("client_prefetch", default=None, choices={"auto": None, "on": True, "off": False}),
        detects_profile=url_parameters.choice("profile", default=True, choices={"auto": True, "none": False}),
        insecure_plain=url_parameters.boolean("insecure_plain", default=False),
        check_addresses=url_parameters.boolean("check_addresses", default=True),
        classpath=expand_classpath(classpath_text(parameters)),
    )


def obeys_defreada(parameters: Mapping[str, str]) -> bool:
    """Return whether a queue's DEFREADA(YES) may turn read ahead on. Raises ConfigurationError."""
    return UrlParameters(parameters, hide_values=True).boolean("obey_defreada", default=False)


def classpath_text(parameters: Mapping[str, str]) -> str:
    """Return the classpath as the URL or the environment gives it."""
    return parameters.get("classpath") or os.environ.get("CLASSPATH", "")


def split_classpath(text: str) -> list[str]:
    """Split at commas, semicolons and colons, except the colon of a Windows drive."""
    return [entry.strip() for entry in _CLASSPATH_ENTRY.findall(text) if entry.strip()]


def expand_classpath(text: str) -> tuple[str, ...]:
    """Return absolute paths. A folder stands for itself and its jars. Raises ConfigurationError if an entry matches nothing."""
    if "\0" in text:
        raise ConfigurationError("the classpath contains a NUL character; give the provider's client jars or their folder")
    paths: list[str] = []
    for entry in map(os.path.expanduser, split_classpath(text)):
        if os.path.exists(entry):
            paths += [entry, *sorted(glob.glob(os.path.join(glob.escape(entry), "*.jar")))]
        elif matches := glob.glob(entry):
            paths += sorted(matches)
        else:
            raise MissingRequirementError(
                f"classpath entry {entry} matches no file; give the provider's client jars or their folder"
            )
    return tuple(dict.fromkeys(map(os.path.abspath, paths)))


def _prefixed(parameters: Mapping[str, str], prefix: str) -> dict[str, str]:
    return {name.removeprefix(prefix): value for name, value in parameters.items() if name.startswith(prefix)}
