"""Damages the files of a SQLite database: cuts them short, changes their bytes, or alters their rows."""

from __future__ import annotations

import json
import shutil
import sqlite3
import tarfile
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

Files = dict[str, bytes]
_ARCHIVES = Path(__file__).parents[2] / "scenarios" / "formats" / "data"
_JSON_VALUES = (None, True, 0, -1, 99, 2**63 - 1, -(2**63), 0.5, 1e308, float("inf"), "", "x", "\0", "\x1f", "\x1fa\x1fb", [], {})
_CELLS = (*_JSON_VALUES[:-2], -float("inf"), b"", b"\xff\0", "[]", "{}", "null", "7", '{"a": 1}', "[" * 2000, "delayed1x")
_CELLS += ("x" * 5000,)


@dataclass(frozen=True)
class Damaged:
    """The files of a database, and a description of their damage."""

    description: str
    files: Files = field(repr=False)


def released(name: str) -> Files:
    """Return the files that an earlier release wrote."""
    (path,) = _ARCHIVES.glob(f"{name}-*.tar.xz")
    with tarfile.open(path) as archive:
        return _without_locks({member.name: archive.extractfile(member).read() for member in archive})


def read_folder(folder: Path) -> Files:
    return _without_locks({path.name: path.read_bytes() for path in folder.iterdir()})


def _without_locks(files: Files) -> Files:
    return {name: data for name, data in sorted(files.items()) if not name.endswith((".lock", "-shm"))}


def write_folder(folder: Path, files: Files) -> Path:
    """Replace the folder's contents, and return the path of the database."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    for name, data in files.items():
        (folder / name).touch(0o600)
        (folder / name).write_bytes(data)
    return (folder / min(files)).resolve()


def damage(random: Random, samples: dict[str, Files]) -> Damaged:
    sample = random.choice(list(samples))
    files = samples[sample]
    if random.random() < 0.5:
        with closing(sqlite3.connect(write_folder(Path("altered"), files), isolation_level=None)) as connection:
            connection.execute("PRAGMA synchronous = OFF")
            connection.text_factory = lambda data: data.decode(errors="replace")  # the first change may leave invalid text
            changes = [_alter(random, connection) for _ in range(random.choice((1, 1, 2)))]
        return Damaged(f"{sample}: {changes}", read_folder(Path("altered")))
    name = random.choice([name for name in files if files[name]])
    data = bytearray(files[name])
    if random.random() < 0.15:
        size = random.randrange(len(data)) // (unit := random.choice((1, 4096))) * unit
        return Damaged(f"{sample}: {name} cut to {size} bytes", files | {name: files[name][:size]})
    offsets = []
    for _ in range(random.choice((1, 1, 2, 8))):
        # Most of a small database is zeros, so prefer the bytes that are in use.
        offset = next((offset for offset in random.choices(range(len(data)), k=50) if data[offset]), 0)
        offsets.append(offset := min(offset + random.choice((0, 0, 1, 7)), len(data) - 1))
        data[offset] = random.choice((0, 255, random.randrange(256), data[offset] ^ 1 << random.randrange(8)))
    return Damaged(f"{sample}: {name} changed at {offsets}", files | {name: bytes(data)})


def _alter(random: Random, connection: sqlite3.Connection) -> str:
    tables = [name for (name,) in connection.execute("SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name")]
    table = random.choice(tables + [name for name in tables if name.endswith(("entries", "messages", "queues"))] * 2)
    cursor = connection.execute(f"SELECT * FROM {table}")
    columns, rows = [column[0] for column in cursor.description], cursor.fetchall()
    column = random.choice(columns)
    old = random.choice(rows)[columns.index(column)] if rows else None
    statement, values = random.choice(
        [(f"UPDATE {table} SET {column} = ? WHERE {column} IS ?", (_changed(random, old), old))] * 16
        + [
            (f"UPDATE {table} SET {column} = CAST(x'ff' AS TEXT) WHERE {column} IS ?", (old,)),
            (f"DELETE FROM {table} WHERE {column} IS ?", (old,)),
            (f"ALTER TABLE {table} RENAME COLUMN {column} TO other", ()),
            (random.choice((f"DROP TABLE {table}", f"PRAGMA user_version = {random.randint(-1, 5)}")), ()),
        ]
    )
    with suppress(sqlite3.Error):  # a constraint forbids the change
        connection.execute(statement, values)
    return f"{statement} {values!r:.200}"


def _changed(random: Random, old: object) -> object:
    if isinstance(old, str) and old.startswith(("{", "[")) and random.random() < 0.7:
        with suppress(ValueError, IndexError, RecursionError):
            document = json.loads(old)
            document[random.choice(list(document) if old[0] == "{" else range(len(document)))] = random.choice(_JSON_VALUES)
            return json.dumps(document)
    if isinstance(old, str | bytes) and random.random() < 0.3:
        start = random.randint(0, len(old))
        return old[:start] + old[start + random.choice((1, len(old))) :]
    return random.choice(_CELLS)


def readable_rows(files: Files, queries: list[str]) -> set[tuple[object, ...]]:
    """Return the rows that SQLite can still read from a copy of the files."""
    rows = set()
    with closing(sqlite3.connect(write_folder(Path("copy"), files))) as connection:
        connection.text_factory = bytes
        for query in ["PRAGMA synchronous = OFF", *queries]:
            with suppress(sqlite3.Error, UnicodeDecodeError, MemoryError):
                for row in connection.execute(query):
                    rows.add(row)
    return rows
