"""Unpacks files that earlier releases wrote."""

import tarfile
from pathlib import Path

import pytest


@pytest.fixture
def unpack(tmp_path_factory, monkeypatch):
    """Return a function that extracts the named archives into a new directory and changes to it."""

    def unpack(*names):
        monkeypatch.chdir(tmp_path_factory.mktemp("formats"))
        for name in names:
            (path,) = Path(__file__).with_name("data").glob(f"{name}-*.tar.xz")
            with tarfile.open(path) as archive:
                for member in archive:
                    file = Path(member.name)
                    file.touch(0o600)
                    file.write_bytes(archive.extractfile(member).read())

    return unpack
