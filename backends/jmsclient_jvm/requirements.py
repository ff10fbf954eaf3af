"""Finds out what a Java client lacks: the extra, the runtime and jars. It works without JPype and starts no Java."""

from __future__ import annotations

import os
import re
import shutil
import zipfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path

from jmsclient.errors import ConfigurationError
from jmsclient.system.shell import command_line, quote_argument
from jmsclient.transport.contract import Endpoint
from jmsclient_jvm.clients import JavaClient, find_client
from jmsclient_jvm.errors import MissingRequirementError
from jmsclient_jvm.settings import classpath_text, expand_classpath, split_classpath

NO_CLASSPATH = "the URL has no classpath; add classpath= with the provider's client jars or their folder"
INSTALL_JAVA = "`apt install default-jre-headless maven` or `conda install -c conda-forge openjdk=21 maven`"
_MAX_LISTED_JARS = 8
_NEWER_CLASS_FILE = re.compile(r"UnsupportedClassVersionError.*?class file version (\d+)")
_CLASS_FILE_OFFSET = 44
"""A class file's version minus this number is the version of Java that it needs."""


@contextmanager
def listing_missing_requirements(endpoint: Endpoint) -> Iterator[None]:
    """Replace the block's error about one missing requirement with an error that lists all of them.

    Nothing is checked in advance, because Java also finds classes in places that the URL does not name.
    """
    try:
        yield
    except (ModuleNotFoundError, MissingRequirementError) as error:
        problems = [*_extra_problems(), *_runtime_problems(), *_classpath_problems(endpoint)]
        if problems == [NO_CLASSPATH] and str(error) != NO_CLASSPATH:  # Java was already running, and has not found a class
            problems.insert(0, str(error))
        if problems:
            numbered = (f"({number}) {problem}." for number, problem in enumerate(problems, 1))
            raise ConfigurationError(f"the Java client cannot start. {' '.join(numbered)}") from error
        if client := find_client(endpoint.scheme):
            raise ConfigurationError(f"{error}. For a complete set of jars, {_remedy(client, 'NEW_FOLDER')}") from error
        raise
    except ConfigurationError as error:
        if newer := _NEWER_CLASS_FILE.search(str(error)):
            raise ConfigurationError(
                f"the Java client needs Java {int(newer[1]) - _CLASS_FILE_OFFSET} or later: {error}"
            ) from error
        raise


def find_jvm_library() -> str:
    """Find the JVM's library under JAVA_HOME, or else through the `java` on the PATH, or else in JPype's default locations."""
    java_home = os.environ.get("JAVA_HOME")
    java_executable = shutil.which("java")
    if home := java_home or (java_executable and Path(java_executable).resolve().parents[1]):
        for name in ("lib/server/libjvm.so", "lib/server/libjvm.dylib", "bin/server/jvm.dll"):
            if Path(home, name).exists():
                return str(Path(home, name))
    if java_home and not os.path.isdir(java_home):
        raise MissingRequirementError(f"JAVA_HOME is {java_home}, which does not exist; set it to the folder of Java 11 or later")
    try:
        import jpype

        return str(jpype.getDefaultJVMPath())
    except Exception as error:
        raise MissingRequirementError(f"no Java runtime was found; set JAVA_HOME, or run {INSTALL_JAVA}") from error


def has_class(paths: Iterable[str | Path], name: str) -> bool:
    """Return whether one of these jars or folders has the Java class `name`. A damaged jar has none."""
    member = f"{name.replace('.', '/')}.class"
    return any(Path(path, member).is_file() or member in jar_members(path) for path in paths)


def jar_members(path: str | Path) -> list[str]:
    """Return the names of the files in a jar. A missing or damaged jar has none."""
    with suppress(OSError, zipfile.BadZipFile), zipfile.ZipFile(path) as jar:
        return jar.namelist()
    return []


def download_command(client: JavaClient, folder: str) -> str:
    """Return the command line that downloads the client's jars into `folder`."""
    return command_line(f"jars {client.names[0]} {quote_argument(os.path.expanduser(folder), 'FOLDER')}")


def _extra_problems() -> Iterator[str]:
    if find_spec("jpype") is None:
        yield "the package jpype is not installed; run `pip install 'jmsclient[jvm]'`"


def _runtime_problems() -> Iterator[str]:
    try:
        find_jvm_library()
    except MissingRequirementError as error:
        yield str(error)


def _classpath_problems(endpoint: Endpoint) -> Iterator[str]:
    entries = split_classpath(classpath_text(endpoint.parameters))
    client = find_client(endpoint.scheme)
    paths: list[str] = []
    unmatched = []
    for entry in entries:
        try:
            paths += expand_classpath(entry)
        except MissingRequirementError:
            unmatched.append(entry)
    folder = _jar_folder(entries[0]) if entries else "lib"
    if client and (missing := _missing_jars(client, paths)):
        problem = f"the classpath lacks {_list_jars(missing)}; {_remedy(client, folder)}"
        yield problem if entries and not entries[0].endswith(".jar") else f"{problem}, and put classpath={folder} in the URL"
        unmatched = [entry for entry in unmatched if entry != entries[0]]
    elif not entries:
        yield NO_CLASSPATH
    for entry in unmatched:
        yield f"classpath entry {entry} matches no file; give the provider's client jars or their folder"


def _missing_jars(client: JavaClient, paths: list[str]) -> list[str]:
    missing = [jar for jar in client.jars if jar.classes and not any(has_class(paths, name) for name in jar.classes)]
    if client.jars[0] in missing:  # without the client itself, its optional jars are needed too
        missing += [jar for jar in client.jars if not jar.classes and jar.file_name not in map(os.path.basename, paths)]
    return [jar.file_name for jar in missing]


def _list_jars(names: list[str]) -> str:
    return ", ".join(names) if len(names) <= _MAX_LISTED_JARS else f"{names[0]} and {len(names) - 1} more jars"


def _jar_folder(entry: str) -> str:
    return (os.path.dirname(entry) or "lib") if entry.endswith((".jar", "*")) else entry


def _remedy(client: JavaClient, folder: str) -> str:
    if client.installation:
        return f"copy {client.installation} to {folder}"
    return f"run `{download_command(client, folder)}`"
