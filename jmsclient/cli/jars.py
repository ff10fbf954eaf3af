"""`jmsclient jars CLIENT FOLDER`: downloads the jars of a vendor's Java client."""

from __future__ import annotations

import os
import re
from pathlib import Path
from urllib.parse import quote

import click

from jmsclient.cli.output import echo
from jmsclient.transport.registry import find_backend


@click.command(short_help="Download the jars of a Java client.")
@click.argument("client")
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path), default="lib")
@click.option("--repository", metavar="URL", help="A Maven repository to download from, instead of running mvn.")
def jars(client: str, folder: Path, *, repository: str | None) -> None:
    """Put the tested jars of CLIENT into FOLDER (default: lib), and verify their SHA-256 sums.

    CLIENT is ibmmq, artemis or openwire. For weblogic, universal-messaging and ems, the command names the files to copy from the
    installation. Downloads go through mvn, with its mirrors and credentials. Jars that FOLDER already has are only verified.
    A folder with Artemis's single jar 2.40 stays unchanged.
    """
    folder = Path(os.path.expanduser(folder))  # as `classpath` does; not every shell expands `~`
    find_backend("jvm").download_client(client, folder, repository=repository, on_progress=lambda text: echo(text, err=True))
    value = re.sub(r"[ %&?#@+]", lambda match: quote(match[0]), str(folder))
    echo(f"{folder} has the jars of {client}; put classpath={value} in the URL")
