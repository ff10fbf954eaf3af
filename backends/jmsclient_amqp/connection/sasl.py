"""The SASL mechanisms EXTERNAL, SCRAM, PLAIN and ANONYMOUS, without I/O.

They are implemented here so that SCRAM needs no extra library, errors can list the broker's mechanisms, and engine traces never
contain a password. See RFC 4422, 4505, 4616, 5802 and 7677, and AMQP 1.0 part 5.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
import stringprep
import unicodedata
from abc import ABC, abstractmethod

from jmsclient.errors import ConfigurationError
from jmsclient_amqp.connection.settings import Settings

_MAX_SCRAM_ROUNDS = 1_000_000  # This limit costs about half a second of CPU time, and exceeds every recommended iteration count.


class Mechanism(ABC):
    """The client side of one SASL exchange."""

    name: str

    @abstractmethod
    def initial_response(self) -> bytes:
        """Return the initial response for the sasl-init frame."""

    def respond(self, challenge: bytes) -> bytes:
        """Return the response to a challenge. Raises ConfigurationError if the mechanism expects no challenge."""
        raise ConfigurationError(f"the broker sent an unexpected SASL {self.name} challenge")

    def check_server_verified(self) -> None:  # noqa: B027  # Most mechanisms do not authenticate the server.
        """Raise ConfigurationError if the broker reported success without the proof of identity that the mechanism requires."""


class External(Mechanism):
    """SASL EXTERNAL, which authenticates with the TLS client certificate."""

    name = "EXTERNAL"

    def __init__(self, settings: Settings) -> None:
        self._authorization_id = settings.username or ""

    def initial_response(self) -> bytes:
        return self._authorization_id.encode()


class Plain(Mechanism):
    """SASL PLAIN, which sends the user name and password."""

    name = "PLAIN"

    def __init__(self, settings: Settings) -> None:
        self._settings = settings

    def initial_response(self) -> bytes:
        return f"\0{self._settings.username}\0{self._settings.password}".encode()


class Anonymous(Mechanism):
    """SASL ANONYMOUS, which sends no credentials."""

    name = "ANONYMOUS"

    def __init__(self, settings: Settings) -> None:
        self._trace = settings.username or "jmsclient"

    def initial_response(self) -> bytes:
        return self._trace.encode()


class Scram(Mechanism):
    """SASL SCRAM, in which client and broker each prove that they know the password without sending it."""

    def __init__(self, settings: Settings, name: str, nonce: str | None = None) -> None:
        self.name = name
        self._hash = {"SCRAM-SHA-1": "sha1", "SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}[name]
        self._password = saslprep(settings.password or "").encode()
        self._nonce = nonce or secrets.token_urlsafe(18)
        user = saslprep(settings.username or "").replace("=", "=3D").replace(",", "=2C")
        self._client_first_bare = f"n={user},r={self._nonce}"
        self._server_signature: bytes | None = None
        self._server_verified = False

    def initial_response(self) -> bytes:
        return f"n,,{self._client_first_bare}".encode()

    def respond(self, challenge: bytes) -> bytes:
        if self._server_signature is not None:
            self._verify(challenge)
            return b""
        attributes = _attributes(challenge)
        try:
            nonce = attributes["r"]
            salt = base64.b64decode(attributes["s"], validate=True)
            rounds = int(attributes["i"])
        except (KeyError, ValueError):
            raise ConfigurationError(f"the broker's first SASL {self.name} challenge cannot be read") from None
        if not nonce.startswith(self._nonce) or len(nonce) == len(self._nonce):
            raise ConfigurationError(f"the broker's first SASL {self.name} challenge does not match the client's nonce")
        if not 1 <= rounds <= _MAX_SCRAM_ROUNDS:
            raise ConfigurationError(
                f"the broker asks for {rounds} rounds of {self.name}; this client supports 1 to {_MAX_SCRAM_ROUNDS}"
            )
        salted_password = hashlib.pbkdf2_hmac(self._hash, self._password, salt, rounds)
        client_key = self._mac(salted_password, b"Client Key")
        client_final = f"c=biws,r={nonce}"
        auth_message = f"{self._client_first_bare},{challenge.decode()},{client_final}".encode()
        proof = bytes(
            key_byte ^ signature_byte
            for key_byte, signature_byte in zip(
                client_key, self._mac(hashlib.new(self._hash, client_key).digest(), auth_message), strict=True
            )
        )
        self._server_signature = self._mac(self._mac(salted_password, b"Server Key"), auth_message)
        return f"{client_final},p={base64.b64encode(proof).decode()}".encode()

    def check_server_verified(self) -> None:
        if not self._server_verified:
            raise ConfigurationError("the broker did not prove that it knows the password: check that this is the intended broker")

    def verify_outcome(self, data: bytes) -> None:
        """Verify the server signature in the outcome's additional data, where some brokers send it instead of in a challenge."""
        if not self._server_verified and data:
            self._verify(data)

    def _verify(self, data: bytes) -> None:
        try:
            signature = base64.b64decode(_attributes(data).get("v", ""), validate=True)
        except ValueError:
            signature = b""
        if self._server_signature is None or not hmac.compare_digest(signature, self._server_signature):
            raise ConfigurationError("the broker does not know this user's password: check that this is the intended broker")
        self._server_verified = True

    def _mac(self, key: bytes, data: bytes) -> bytes:
        return hmac.new(key, data, self._hash).digest()


def _attributes(data: bytes) -> dict[str, str]:
    pairs = (part.partition("=") for part in data.decode("utf-8", "replace").split(","))
    return {name: value for name, equals, value in pairs if equals}


def saslprep(value: str) -> str:
    """Normalize a user name or password with SASLprep (RFC 4013). Raises ConfigurationError for prohibited characters."""
    mapped = "".join(" " if stringprep.in_table_c12(char) else "" if stringprep.in_table_b1(char) else char for char in value)
    mapped = unicodedata.normalize("NFKC", mapped)
    forbidden = (
        stringprep.in_table_c12, stringprep.in_table_c21_c22, stringprep.in_table_c3, stringprep.in_table_c4,
        stringprep.in_table_c5, stringprep.in_table_c6, stringprep.in_table_c7, stringprep.in_table_c8, stringprep.in_table_c9,
    )  # fmt: skip
    if any(test(char) for char in mapped for test in forbidden):
        raise ConfigurationError("the user name or the password holds a character that SASL does not allow")
    return mapped


def choose_mechanism(settings: Settings, offered: tuple[str, ...]) -> Mechanism:
    """Return the most preferred mechanism that the broker offers and that the settings have credentials for.

    Raises ConfigurationError with the reason if there is none.
    """
    has_password = settings.username is not None and settings.password is not None
    allows_plain = settings.tls or settings.loopback or settings.insecure_plain
    for name in settings.mechanisms:
        if name not in offered:
            continue
        if name == "EXTERNAL" and settings.cert_file is not None:
            return External(settings)
        if name.startswith("SCRAM-") and has_password:
            return Scram(settings, name)
        if name == "PLAIN" and has_password and allows_plain:
            return Plain(settings)
        if name == "ANONYMOUS" and (not has_password or settings.mechanisms == (name,)):
            return Anonymous(settings)
    raise _no_mechanism_error(settings, offered, has_password=has_password)


def _no_mechanism_error(settings: Settings, offered: tuple[str, ...], *, has_password: bool) -> ConfigurationError:
    """Return the error that explains why none of the offered mechanisms can be used."""
    if has_password and "PLAIN" in offered and "PLAIN" in settings.mechanisms:
        return ConfigurationError(
            f"{settings.peer} only accepts the password in clear text (SASL PLAIN) over a connection without TLS; "
            "use amqps://, or add ?insecure_plain=yes"
        )
    offered_names = ", ".join(offered) or "nothing"
    if not has_password and any(name == "PLAIN" or name.startswith("SCRAM-") for name in offered):
        return ConfigurationError(f"{settings.peer} requires a user name and a password (it offers {offered_names})")
    if "EXTERNAL" in offered and settings.mechanisms == ("EXTERNAL",):
        return ConfigurationError("SASL EXTERNAL requires a client certificate: add ?cert_file=FILE&key_file=FILE")
    allowed = ", ".join(settings.mechanisms)
    return ConfigurationError(f"{settings.peer} offers {offered_names} for authentication; this endpoint can use {allowed}")
