"""Files that hold messages are created with mode 600. An existing world-readable file causes one warning."""

from __future__ import annotations

import os
import stat
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import jmsclient
from jmsclient.errors import StoreError
from jmsclient.events import Event, subscribe
from jmsclient.exporters.journal import Journal
from jmsclient.history.sql.sqlite import SqliteHistory
from jmsclient.system.files import open_privately


def store(file: Path) -> Callable[[], None]:
    connection = jmsclient.connect(f"embedded:?store={file}")
    session = connection.create_session()
    session.create_producer("queue:///q").send("a")
    consumer = session.create_consumer("queue:///q")
    connection.start()
    assert consumer.receive(30.0) is not None  # creates the delivery journal
    return connection.close


def history(file: Path) -> Callable[[], None]:
    opened = SqliteHistory(file)
    opened.claim("t", "a")
    return opened.close


def journal(file: Path) -> Callable[[], None]:
    opened = Journal(file)
    opened.start()
    return opened.stop


KINDS = [store, history, journal]


@pytest.fixture
def open_to_all() -> Iterator[None]:
    """Clear the umask, so that new files are readable and writable by all users by default."""
    before = os.umask(0)
    yield
    os.umask(before)


@pytest.mark.usefixtures("open_to_all")
@pytest.mark.parametrize("kind", KINDS)
def test_new_files_are_accessible_only_to_owner(tmp_path: Path, kind: Callable[[Path], Callable[[], None]]) -> None:
    close = kind(tmp_path / "new")
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in tmp_path.iterdir()}
    close()
    assert modes
    assert {name: oct(mode) for name, mode in modes.items() if mode != 0o600} == {}


@pytest.mark.parametrize("kind", KINDS)
def test_world_readable_file_keeps_its_mode_and_warns_once(tmp_path: Path, kind: Callable[[Path], Callable[[], None]]) -> None:
    events: list[Event] = []
    unsubscribe = subscribe(events.append)
    file = tmp_path / "it's open"
    kind(file)()
    file.chmod(0o664)
    for _ in range(2):
        kind(file)()
    assert stat.S_IMODE(file.stat().st_mode) == 0o664
    file.chmod(0o660)  # group access causes no warning
    kind(file)()
    unsubscribe()
    (warning,) = [event for event in events if event.name == "file_open_to_all"]
    assert "mode 664" in warning.text
    command = warning.text.partition("restrict it with: ")[2].partition(" (if")[0]
    subprocess.run(command, shell=True, check=True)  # run the suggested command exactly as a user would paste it
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


@pytest.mark.parametrize("beside", [".lock", ".handed-over", ".handed-over.new"])
def test_symlinks_next_to_store_are_not_followed(tmp_path: Path, beside: str) -> None:
    """A user who can write to the directory must not be able to make the store overwrite another file."""
    precious = tmp_path / "precious"
    precious.write_text("not to be touched")
    file = tmp_path / "shop.db"
    file.with_name(file.name + beside).symlink_to(precious)
    if beside == ".handed-over.new":
        store(file)()
    else:
        with pytest.raises(StoreError):
            store(file)
    assert precious.read_text() == "not to be touched"


def test_fifo_is_refused_without_blocking(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(OSError, match="not a regular file"):
        open_privately(tmp_path / "pipe", os.O_RDWR)
