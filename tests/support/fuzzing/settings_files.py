"""Generates settings files, and reads them as `jmsclient config` and a worker do."""

from __future__ import annotations

import io
import json
import re
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from random import Random

from jmsclient import Worker
from jmsclient.cli.config import config
from jmsclient.errors import ConfigurationError
from jmsclient.jms.settings.destinations import _PARSERS
from jmsclient.settings import KEYS, SETTINGS, read_settings
from jmsclient.worker.trigger_tables import TriggerTables, _parsers
from jmsclient.worker.worker import config_of
from tests.support.fuzzing.runner import SECRET, refusal
from tests.support.fuzzing.text import mutate, odd_value
from tests.support.fuzzing.urls import check_broker_url

_VALUES = (
    "0", "1", "4", "20", "-1", "0.5", "1e308", "inf", "nan", "9" * 30, "9" * 400, "0x" + "f" * 4000, "true", "false", "[]",
    "[1, 'a']", "[[1]]", "{}", "{a = 1}", "'YES'",
    "[{a = 1}]", "2024-01-02", "03:04:05", "[" * 600 + "]" * 600, "{" + "a." * 1200 + "a = 1}",
    "'orders'", "'topic:///prices'", "'queue:///a?priority=1'", "'properties.No'", "'read_ahead'", "'a > 1'",
)  # fmt: skip
_SECRETS = {
    "url": f"amqp://app:{SECRET}@broker.invalid",
    "history": f"redis://:{SECRET}@cache.invalid",
    **dict.fromkeys(("password", "http_tokens", "set.password"), SECRET),
}
_TABLES = {
    "": (*KEYS, "connection", "triggers", "destinations", "tool"),
    "connection": ("url", "username", "password", "classpath", "tls", "idle_timeout", "set.password", "set.port", "client_id"),
    "destinations.orders": tuple(_PARSERS),
    'destinations."*"': tuple(_PARSERS),
    "triggers.orders": tuple(_parsers()),
    'triggers."ord*"': tuple(_parsers()),
}


def settings_file(random: Random) -> tuple[str, bytes]:
    """Return a file's name and contents."""
    name = random.choice(("jmsclient.toml", "jmsclient.toml", "pyproject.toml"))
    prefix = ["tool", "jmsclient"] if name == "pyproject.toml" else []
    lines = []
    for table in sorted(random.sample(list(_TABLES), random.randint(1, 2))):
        if header := ".".join(filter(None, [*prefix, table])):
            lines.append(f"[[{header}]]" if random.random() < 0.03 else f"[{header}]")
        lines += [f"{key} = {_value(random, key)}" for key in random.sample(_TABLES[table], random.randint(1, 3))]
    if prefix and random.random() < 0.1:
        lines = [f"{random.choice(('tool', 'tool.jmsclient'))} = {random.choice(_VALUES)}  # tool.jmsclient"]
    text = random.choice(("\n", "\r\n")).join(lines)
    if random.random() < 0.2:
        text = mutate(random, text.replace(SECRET, "word"), random.randint(1, 3))
    data = text.encode(random.choice(("utf-8",) * 8 + ("utf-8-sig", "utf-16", "utf-16-be", "utf-32", "cp1252")), "replace")
    return name, data[: random.randint(0, len(data))] if random.random() < 0.1 else data


def _value(random: Random, key: str) -> str:
    if key in _SECRETS and random.random() < 0.7:
        return random.choice(("'{}'",) * 6 + ("{}", "'{}", "['{}']", "{{a = '{}'}}")).format(_SECRETS[key])
    return json.dumps(odd_value(random)) if random.random() < 0.3 else random.choice(_VALUES[: random.choice((4, None, None))])


def check_settings_file(file: tuple[str, bytes]) -> None:
    path = Path(file[0])
    path.write_bytes(file[1])
    try:
        with refusal(ConfigurationError):
            _read()
        assert path.read_bytes() == file[1]
    finally:
        path.unlink()


def _read() -> None:
    settings = read_settings()
    if any(re.search(r"[/\\]|\.\.", str(settings.secret_file(name))) for name in SETTINGS):
        return
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(output):
        config.main([], standalone_mode=False)
    assert SECRET not in output.getvalue(), f"password in the output: {output.getvalue()}"
    if settings["url"] is not None:
        check_broker_url(settings["url"])
    if not any(value.key == "resolver" for value in TriggerTables().values):  # a worker would import the generated name
        worker = Worker("embedded:", history="memory:")
        worker.trigger("orders")(orders)
        config_of(worker).declared()


def orders(body: str) -> None:
    pass
