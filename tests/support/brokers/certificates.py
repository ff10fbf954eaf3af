"""Creates a test CA, and broker and client certificates in PEM and PKCS12 format."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.support.brokers.launching import need

STORE_PASSWORD = "changeit"


def make_certificates(folder: Path, user: str) -> Path:
    """Create `ca.pem`, `server.p12`, `trust.p12`, `client.pem` and `client.key` in `folder`, and return the folder.

    The server certificate is for localhost, and the client certificate is for `user`. Raises NotAvailable if keytool is missing.
    """
    from tests.support.certificates import issue  # on demand, so that the portable tests do not load cryptography

    keytool = need("keytool")
    folder.mkdir(parents=True, exist_ok=True)
    hosts = ["localhost", "127.0.0.1"]
    ca = issue("tests").write(folder / "ca")
    server = issue("localhost", ca, hosts).write(folder / "server")
    issue(user, ca, hosts).write(folder / "client")
    (folder / "server.p12").write_bytes(server.key_store("server", ca, STORE_PASSWORD))
    store = ["-keystore", "trust.p12", "-storetype", "PKCS12", "-storepass", STORE_PASSWORD]
    command = [keytool, "-importcert", "-noprompt", "-alias", "ca", "-file", "ca.pem", *store]
    subprocess.run(command, cwd=folder, check=True, capture_output=True, timeout=100)
    return folder
