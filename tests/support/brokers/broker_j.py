"""Runs Apache Qpid Broker-J with a durable store, queues created on demand, and plain text login on the loopback interface."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import os
from collections.abc import Sequence
from typing import Any

from tests.support import versions
from tests.support.brokers.launching import Broker, archive, free_port, listening, need, unpacked

RESTRICTED_USER, CLERK = "poor", "clerk"
"""Restricted users. The first may use only the `live.` queues. The second may use all queues but not administer them."""


class BrokerJ(Broker):
    name = "broker-j"
    dead_letter_queues = ("DLQ",)

    def prepare(self) -> None:
        need("java")
        file = archive("org.apache.qpid", "apache-qpid-broker-j", versions.BROKER_J, "bin", "tar.gz")
        self.home = unpacked(file, f"broker-j-{versions.BROKER_J}", strip=2)
        self.scram_port = free_port()
        (self.folder / "initial.json").write_text(json.dumps(self._configuration()), encoding="utf-8")

    def _configuration(self) -> dict[str, Any]:
        aliases = [{"name": name, "type": name} for name in ("nameAlias", "defaultAlias", "hostnameAlias")]
        return {
            "name": "jmsclient-tests",
            "modelVersion": "9.0",
            "authenticationproviders": [
                {
                    "name": "scram", "type": "SCRAM-SHA-256",
                    "users": [{"name": self.user, "type": "managed", "password": _scram_credentials(self.password)}],
                },
                {
                    "name": "plain", "type": "Plain", "secureOnlyMechanisms": [],
                    "users": [
                        {"name": user, "type": "managed", "password": self.password} for user in (self.user, RESTRICTED_USER, CLERK)
                    ],
                },
            ],
            "ports": [
                {
                    "name": "SCRAM", "type": "AMQP", "bindingAddress": "127.0.0.1", "port": str(self.scram_port),
                    "authenticationProvider": "scram", "protocols": ["AMQP_1_0"], "virtualhostaliases": aliases,
                },
                {
                    "name": "AMQP", "type": "AMQP", "bindingAddress": "127.0.0.1", "port": str(self.port),
                    "authenticationProvider": "plain", "protocols": ["AMQP_1_0"], "virtualhostaliases": aliases,
                },
            ],
            "brokerloggers": [
                {
                    "name": "stdout", "type": "Console",
                    "brokerloginclusionrules": [
                        {"name": "root", "type": "NameAndLevel", "level": "WARN", "loggerName": "ROOT"},
                        {"name": "oper", "type": "NameAndLevel", "level": "INFO", "loggerName": "qpid.message.*"},
                    ],
                },
            ],
            "virtualhostnodes": [
                {
                    "name": "default", "type": "JSON", "defaultVirtualHostNode": "true",
                    "virtualHostInitialConfiguration": json.dumps(_HOST),
                },
            ],
        }  # fmt: skip

    def environment(self) -> dict[str, str]:
        memory = "-Xmx256m -XX:MaxDirectMemorySize=256m -XX:TieredStopAtLevel=1"
        return {
            **os.environ,
            "QPID_WORK": str(self.folder),
            "QPID_HOME": str(self.home),
            "QPID_OPTS": "",
            "QPID_JAVA_MEM": memory,
            "QPID_JAVA_GC": "-XX:+UseSerialGC",
        }

    def command(self) -> Sequence[str]:
        return [str(self.home / "bin" / "qpid-server"), "-icp", str(self.folder / "initial.json")]

    def ready(self) -> bool:
        if self.logged("VHT-1005") or self.logged("Exception"):  # Broker-J logs "ready" even if its virtual host failed.
            raise AssertionError(f"{self.name} is broken:\n{self.log.read_text(errors='replace')[-4000:]}")
        return self.logged("BRK-1004") and listening(self.port)


def _scram_credentials(password: str) -> str:
    """Return the password in the broker's SCRAM format: salt, stored key, server key and iteration count (RFC 5802)."""
    salt, rounds = b"0123456789abcdef", 4096
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, rounds)
    keys = [hmac.digest(salted, name, "sha256") for name in (b"Client Key", b"Server Key")]
    parts = [salt, hashlib.sha256(keys[0]).digest(), keys[1]]
    salt_text, *key_texts = (base64.b64encode(part).decode() for part in parts)
    return ",".join([salt_text, "", *key_texts, str(rounds)])


def _policy(pattern: str, **attributes: str) -> dict[str, Any]:
    return {"pattern": pattern, "nodeType": "queue", "createdOnPublish": True, "createdOnConsume": True, "attributes": attributes}


_RIGHTS = [
    {"identity": RESTRICTED_USER, "objectType": kind, "operation": operation, "attributes": attributes, "outcome": outcome}
    for kind, operation, attributes, outcome in (
        ("QUEUE", "CONSUME", {"NAME": "live.*"}, "ALLOW"),
        ("QUEUE", "CONSUME", {}, "DENY"),
        ("EXCHANGE", "PUBLISH", {"NAME": "", "ROUTING_KEY": "live.*"}, "ALLOW"),
        ("EXCHANGE", "PUBLISH", {}, "DENY"),
    )
] + [
    {"identity": CLERK, "objectType": "QUEUE", "operation": operation, "attributes": {}, "outcome": "DENY"}
    for operation in ("UPDATE", "DELETE", "INVOKE", "PURGE")
]
_HOST: dict[str, Any] = {
    "virtualhostaccesscontrolproviders": [
        {"name": "rights", "type": "RuleBased", "priority": "1", "defaultResult": "ALLOWED", "rules": _RIGHTS}
    ],
    "type": "BDB",
    "housekeepingCheckPeriod": "500",
    "queues": [{"name": "DLQ", "durable": True}],
    "exchanges": [{"name": f"topic.{number}", "type": "fanout", "durable": True} for number in range(20)],
    "nodeAutoCreationPolicies": [
        _policy(r"max3\..*", maximumDeliveryAttempts="3", alternateBinding='{"destination":"DLQ"}'),
        _policy(r"delay\..*", holdOnPublishEnabled="true"),
        _policy(r"(q|conformance|live|taken|full)\..*"),
    ],
}
