"""Reads PEM files into Java key stores. Each connection reads the files anew, so a reconnect uses renewed certificates."""

from __future__ import annotations

import re
import secrets
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import jpype

from jmsclient.errors import ConfigurationError
from jmsclient_jvm.tls.peer_name import requiring_subject
from jmsclient_jvm.tls.settings import TlsSettings

STORE_TYPE = "PKCS12"
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)
_KEY_ALGORITHMS = ("RSA", "EC", "EdDSA", "RSASSA-PSS")


class KeyStores:
    """The Java stores for one connection's files. `trust` or `keys` is None if the URL lacks that file.

    The constructor raises ConfigurationError if a file cannot be used.
    """

    def __init__(self, settings: TlsSettings) -> None:
        self.password = secrets.token_hex(16)
        self.trust = None if settings.ca_file is None else _trust_store(settings.ca_file)
        self.keys = None if settings.cert_file is None else _key_store(settings.cert_file, settings, self._java_password())

    def managers(self) -> tuple[Any, Any]:
        """Return the key managers and the trust managers.

        Without `cert_file`, the key managers are None, and the client sends no certificate, even from `javax.net.ssl.keyStore`.
        Without `ca_file`, the trust managers use Java's own store.
        """
        ssl = jpype.JPackage("javax.net.ssl")
        trust = ssl.TrustManagerFactory.getInstance(ssl.TrustManagerFactory.getDefaultAlgorithm())
        trust.init(jpype.JClass("java.security.KeyStore") @ self.trust)
        if self.keys is None:
            return None, trust.getTrustManagers()
        return _key_managers(self.keys, self._java_password()), trust.getTrustManagers()

    def socket_factory(self, hosts: Sequence[str] | None) -> Any:
        """Return an SSLSocketFactory. Without any file, it uses the `javax.net.ssl` system properties.

        Unless `hosts` is None, the sockets verify the host name. `hosts` holds the URL's hosts, and is empty if they are unknown.
        """
        context_class = jpype.JClass("javax.net.ssl.SSLContext")
        if self.trust is None and self.keys is None:
            context = context_class.getDefault()
        else:
            context = context_class.getInstance("TLS")
            context.init(*self.managers(), None)
        sockets = context.getSocketFactory()
        return sockets if hosts is None else jpype.JClass("jmsclient.VerifyingSocketFactory")(sockets, hosts)

    def subject_socket_factory(self, peer_name: str) -> Any:
        """Return an SSLSocketFactory like `socket_factory`, whose sockets verify the certificate's subject instead of its host."""
        keys, trust = self.managers()
        if self.trust is None and self.keys is None:
            keys = _system_key_managers()
        context = jpype.JClass("javax.net.ssl.SSLContext").getInstance("TLS")
        context.init(keys, [requiring_subject(trust[0], peer_name)], None)
        return context.getSocketFactory()

    def encoded(self, store: Any) -> bytes:
        """Return one of the stores as the contents of a file, encrypted with `password`."""
        output = jpype.JClass("java.io.ByteArrayOutputStream")()
        store.store(output, self._java_password())
        return bytes(output.toByteArray())

    def _java_password(self) -> Any:
        return jpype.JString(self.password).toCharArray()


def _key_managers(store: Any, password: Any) -> Any:
    factory_class = jpype.JClass("javax.net.ssl.KeyManagerFactory")
    factory = factory_class.getInstance(factory_class.getDefaultAlgorithm())
    factory.init(store, password)
    return factory.getKeyManagers()


def _system_key_managers() -> Any:
    """Return the managers for `javax.net.ssl.keyStore`, or None. Java does not reveal those of its default context."""
    system, store_class = jpype.JClass("java.lang.System"), jpype.JClass("java.security.KeyStore")
    path, kind, secret = (str(system.getProperty(f"javax.net.ssl.keyStore{name}", "")) for name in ("", "Type", "Password"))
    if not path:
        return None
    password = jpype.JString(secret).toCharArray() if secret else None
    is_device = path == "NONE"
    stream = None if is_device else jpype.JClass("java.io.ByteArrayInputStream")(_read("javax.net.ssl.keyStore", path))
    try:
        store = store_class.getInstance(kind or store_class.getDefaultType())
        store.load(stream, password)
        return _key_managers(store, password)
    except jpype.JException:
        raise ConfigurationError(f"javax.net.ssl.keyStore {path!r} cannot be opened; check its type and password") from None


def _empty_store() -> Any:
    store = jpype.JClass("java.security.KeyStore").getInstance(STORE_TYPE)
    store.load(None, None)
    return store


def _trust_store(path: str) -> Any:
    store = _empty_store()
    certificates = _certificates("ca_file", path)
    # Leave out expired certificates, because Java does not check the dates of those that it trusts.
    for number, certificate in enumerate(certificates):
        with suppress(jpype.JException):
            certificate.checkValidity()
            store.setCertificateEntry(str(number), certificate)
    if store.size() == 0:
        period = f"from {certificates[0].getNotBefore().toInstant()} to {certificates[0].getNotAfter().toInstant()}"
        raise ConfigurationError(f"the certificate in ca_file {path!r} has expired or is not valid yet ({period}); renew it")
    return store


def _key_store(path: str, settings: TlsSettings, password: Any) -> Any:
    chain = _certificates("cert_file", path)
    key = _private_key(settings.key_file or path, settings.key_password, bytes(chain[0].getPublicKey().getEncoded()))
    store = _empty_store()
    try:
        store.setKeyEntry("client", key, password, jpype.JClass("java.security.cert.Certificate")[:](chain))
    except jpype.JException:
        raise ConfigurationError(
            f"cert_file {path!r} is not a chain; put the client's certificate first, then its issuers"
        ) from None
    return store


def _certificates(parameter: str, path: str) -> list[Any]:
    factory = jpype.JClass("java.security.cert.CertificateFactory").getInstance("X.509")
    stream = jpype.JClass("java.io.ByteArrayInputStream")
    with suppress(jpype.JException):
        if found := [factory.generateCertificate(stream(block)) for block in _CERTIFICATE.findall(_read(parameter, path))]:
            return found
    raise ConfigurationError(
        f"{parameter} {path!r} has no valid certificate in PEM format; convert a key store with `keytool -exportcert -rfc` "
        "or `openssl pkcs12`"
    )


def _private_key(path: str, password: str | None, public_key: bytes) -> Any:
    """Return the Java key from a PEM file. `cryptography` reads it, because Java knows only some of OpenSSL's key formats."""
    try:
        from cryptography.exceptions import UnsupportedAlgorithm
        from cryptography.hazmat.primitives import serialization
    except ImportError:
        raise ConfigurationError("cert_file needs the package cryptography; run `pip install 'jmsclient[jvm]'`") from None
    data = _read("key_file", path)
    der = serialization.Encoding.DER
    try:
        key = serialization.load_pem_private_key(data, password.encode() if password and b"ENCRYPTED" in data else None)
    except TypeError:
        raise ConfigurationError(f"the key in {path!r} is encrypted; add key_password") from None
    except (ValueError, UnsupportedAlgorithm):
        problem = "cannot be decrypted; check key_password" if b"ENCRYPTED" in data else "has no key in PEM format; check key_file"
        raise ConfigurationError(f"{path!r} {problem}") from None
    if key.public_key() != serialization.load_der_public_key(public_key):
        raise ConfigurationError(f"the key in {path!r} does not belong to the first certificate in cert_file")
    encoded = key.private_bytes(der, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    for algorithm in _KEY_ALGORITHMS:
        with suppress(jpype.JException):
            factory = jpype.JClass("java.security.KeyFactory").getInstance(algorithm)
            return factory.generatePrivate(jpype.JClass("java.security.spec.PKCS8EncodedKeySpec")(encoded))
    raise ConfigurationError(f"this Java does not support the kind of key in {path!r}; use an RSA or EC key")


def _read(parameter: str, path: str) -> bytes:
    try:
        return Path(path).expanduser().read_bytes()
    except (OSError, ValueError) as error:
        raise ConfigurationError(f"{parameter} {path!r} cannot be read: {getattr(error, 'strerror', error)}") from None
