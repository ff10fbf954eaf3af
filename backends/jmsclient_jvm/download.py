"""Downloads a client's jars for `jmsclient jars`. They enter the folder only after all their SHA-256 sums have been verified."""

from __future__ import annotations

import hashlib
import shutil
import subprocess
from base64 import b64encode
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from http.client import HTTPException
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.error import HTTPError
from urllib.parse import unquote, urlsplit
from urllib.request import Request, urlopen

from jmsclient.errors import ConfigurationError, JmsClientError, describe_error, printable
from jmsclient_jvm.clients import CLIENTS, Jar, JavaClient, find_client
from jmsclient_jvm.requirements import INSTALL_JAVA, download_command, jar_members

_POM = """<project>
<modelVersion>4.0.0</modelVersion><groupId>jmsclient</groupId><artifactId>jars</artifactId><version>1</version>
<build><plugins><plugin>
<artifactId>maven-dependency-plugin</artifactId><version>3.6.1</version>
<configuration><outputDirectory>.</outputDirectory><artifactItems>{}</artifactItems></configuration>
</plugin></plugins></build>
</project>"""
_POM_ITEM = """<artifactItem>
<groupId>{0.group}</groupId><artifactId>{0.artifact}</artifactId><version>{0.version}</version>
<classifier>{0.classifier}</classifier>
</artifactItem>"""
_COPY_GOAL = "org.apache.maven.plugins:maven-dependency-plugin:copy"
_SOCKET_TIMEOUT = 60.0

Download = Callable[[list[Jar], Path, Callable[[str], None]], Iterator[Jar]]
"""A function that writes jars into an empty folder, reports its progress, and yields each jar once it is there."""


class _WrongSumError(JmsClientError):
    """A jar is not the one that was pinned."""


def download_client(name: str, folder: Path, repository: str | None, report: Callable[[str], None]) -> None:
    """Put the jars of a client into `folder`. See `Backend.download_client`."""
    client = find_client(name)
    if client is None:
        raise ConfigurationError(f"unknown client {name!r}; use one of {', '.join(known.names[0] for known in CLIENTS)}")
    if client.installation:
        raise ConfigurationError(f"this client cannot be downloaded; copy {client.installation} to {folder}")
    try:
        if client.earlier_bundle and _is_present(client.earlier_bundle, folder):
            report(_upgrade_advice(client, folder / client.earlier_bundle.file_name))
            return
        report(f"{client.jars[0].file_name} is under {client.licence}; its dependencies have their own licences")
        if missing := [jar for jar in client.jars if not _is_present(jar, folder)]:
            _complete(folder, missing, repository, report)
    except OSError as error:
        raise JmsClientError(f"cannot put jars into {folder}: {describe_error(error)}") from error
    _warn_of_rivals(client, folder, report)


def _upgrade_advice(client: JavaClient, bundle: Path) -> str:
    return (
        f"warning: {bundle} is an older client. It still works, so the folder is unchanged. "
        f"To upgrade to {client.jars[0].version}, run `{download_command(client, 'NEW_FOLDER')}` and use that folder, "
        "or delete the old jar and run this command again"
    )


def _warn_of_rivals(client: JavaClient, folder: Path, report: Callable[[str], None]) -> None:
    """Warn of each jar that has classes of the client's jars. The pinned jars of all clients work together."""
    pinned = {jar.file_name for known in (client, *CLIENTS) for jar in known.jars}
    classes = {jar.file_name: _classes(folder / jar.file_name) for jar in client.jars}
    for other in sorted(file for file in folder.glob("*.jar") if file.name not in pinned):
        other_classes = _classes(other)
        if rival := next((name for name, own in classes.items() if own & other_classes), None):
            report(f"warning: {other} has classes of {rival}, and Java may mix them; keep only one of the two")


def _classes(jar: Path) -> set[str]:
    return {name for name in jar_members(jar) if name.endswith(".class") and not name.endswith("module-info.class")}


def _complete(folder: Path, missing: list[Jar], repository: str | None, report: Callable[[str], None]) -> None:
    """Download the missing jars. Only warn about a failure if the folder has earlier versions, so that it still works offline."""
    try:
        download = _maven() if repository is None else _repository(repository)
        folder.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(prefix=".download-", dir=folder.absolute()) as staging:
            for jar in download(missing, Path(staging), report):
                _verify_download(jar, Path(staging, jar.file_name))
            for jar in reversed(missing):  # the client's own jar comes last, because it shows that the folder has the client
                Path(staging, jar.file_name).replace(folder / jar.file_name)
    except (OSError, JmsClientError) as error:
        if isinstance(error, _WrongSumError) or not all(_has_earlier_version(jar, folder) for jar in missing):
            raise
        report(f"warning: {folder} keeps an older client, which may have known vulnerabilities: {describe_error(error)}")


def _is_present(jar: Jar, folder: Path) -> bool:
    file = folder / jar.file_name
    if exists := file.exists():
        _verify(jar, file, str(file), "delete it and run this command again")
    return exists


def _has_earlier_version(jar: Jar, folder: Path) -> bool:
    return any((folder / replace(jar, version=version).file_name).exists() for version in jar.earlier_versions)


def _verify_download(jar: Jar, file: Path) -> None:
    _verify(jar, file, f"the downloaded {jar.file_name}", "it was discarded. Check the repository, and Maven's local copy")


def _verify(jar: Jar, file: Path, subject: str, advice: str) -> None:
    if (actual := hashlib.sha256(file.read_bytes()).hexdigest()) != jar.sha256:
        raise _WrongSumError(f"{subject} has the SHA-256 sum {actual} instead of {jar.sha256}; {advice}")


def _maven() -> Download:
    if (program := shutil.which("mvn")) is None:
        raise ConfigurationError(f"mvn is not on the PATH; run {INSTALL_JAVA}, or give --repository URL")
    return partial(_download_with_maven, program)


def _download_with_maven(program: str, jars: list[Jar], folder: Path, report: Callable[[str], None]) -> Iterator[Jar]:
    """Download all jars in one run, because Maven takes seconds to start."""
    report(f"downloading with mvn: {', '.join(jar.file_name for jar in jars)}")
    (folder / "pom.xml").write_text(_POM.format("".join(map(_POM_ITEM.format, jars))), encoding="utf-8")
    command = [program, "--batch-mode", "--quiet", _COPY_GOAL]
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, errors="replace", check=False)  # noqa: S603
    if result.returncode or not all((folder / jar.file_name).exists() for jar in jars):
        output = (result.stdout + result.stderr).replace("\x1b[0m", "")  # Debian's Maven resets the colour even in batch mode
        lines = output.strip().splitlines() or [f"exit code {result.returncode}"]
        reason = printable(next((line for line in lines if "[ERROR]" in line), lines[0]), 600)
        raise JmsClientError(f"mvn did not download the jars: {reason}; check Maven's settings.xml, or give --repository")
    yield from jars


def _repository(url: str) -> Download:
    try:
        parts = urlsplit(url)
        credentials, _, server = parts.netloc.rpartition("@")
        # An `@` after the host means that the password has an unescaped character, and errors would show a part of it.
        is_valid = parts.scheme in ("http", "https", "file") and not (parts.query or parts.fragment or "@" in parts.path)
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ConfigurationError("--repository: expected https://[USER:PASSWORD@]HOST/PATH, percent-encoded, or a file: URL")
    return partial(_download_from, f"{parts.scheme}://{server}{parts.path.rstrip('/')}", unquote(credentials))


def _download_from(
    repository: str, credentials: str, jars: list[Jar], folder: Path, report: Callable[[str], None]
) -> Iterator[Jar]:
    for number, jar in enumerate(jars, 1):
        report(f"downloading {jar.file_name} ({number} of {len(jars)})")
        url = "/".join((repository, *jar.group.split("."), jar.artifact, jar.version, jar.file_name))
        _save(url, credentials, folder / jar.file_name)
        yield jar


def _save(url: str, credentials: str, file: Path) -> None:
    request = Request(url)  # noqa: S310  # `_repository` has checked the scheme
    if credentials:  # a redirect may lead to another host, which must not get the password
        request.add_unredirected_header("Authorization", f"Basic {b64encode(credentials.encode()).decode()}")
    try:
        with urlopen(request, timeout=_SOCKET_TIMEOUT) as response, file.open("wb") as output:  # noqa: S310
            shutil.copyfileobj(response, output)
    except (OSError, HTTPException, ValueError) as error:
        if isinstance(error, HTTPError):
            error.close()
        raise JmsClientError(f"cannot download {url}: {describe_error(error)}; check --repository") from error
