"""Creates a test CA, and broker and client certificates in PEM and PKCS12 format."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.support.brokers.launching import need

STORE_PASSWORD = "changeit"


def make_certificates(folder: Path, user: str) -> Path:
    """Create `ca.pem`, `server.p12`, `trust.p12`, `client.pem` and `client.key` in `folder`, and return the folder.

    The server certificate is for localhost, and the client certificate is for `user`. Raises NotAvailable if a tool is missing.
    """
    openssl, keytool = need("openssl"), need("keytool")
    folder.mkdir(parents=True, exist_ok=True)

    def run(*command: str) -> None:
        subprocess.run(command, cwd=folder, check=True, capture_output=True, timeout=100)

    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    key_usage = ["-addext", "keyUsage=critical,keyCertSign,cRLSign"]  # Python 3.13 requires this extension in a CA certificate
    run(openssl, "req", "-x509", *key, *key_usage, "-days", "30", "-subj", "/CN=tests", "-keyout", "ca.key", "-out", "ca.pem")
    names = "subjectAltName=DNS:localhost,IP:127.0.0.1\nauthorityKeyIdentifier=keyid\n"
    (folder / "names.ext").write_text(names, encoding="ascii")
    for name, subject in (("server", "localhost"), ("client", user)):
        run(openssl, "req", *key, "-subj", f"/CN={subject}", "-keyout", f"{name}.key", "-out", f"{name}.csr")
        run(
            openssl, "x509", "-req", "-in", f"{name}.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-days", "30",
            "-extfile", "names.ext", "-out", f"{name}.pem",
        )  # fmt: skip
    run(
        openssl, "pkcs12", "-export", "-in", "server.pem", "-inkey", "server.key", "-certfile", "ca.pem", "-name", "server",
        "-passout", f"pass:{STORE_PASSWORD}", "-out", "server.p12",
    )  # fmt: skip
    run(
        keytool, "-importcert", "-noprompt", "-alias", "ca", "-file", "ca.pem", "-keystore", "trust.p12", "-storetype", "PKCS12",
        "-storepass", STORE_PASSWORD,
    )  # fmt: skip
    return folder
