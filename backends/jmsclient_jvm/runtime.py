"""Starts the one JVM of this process, leaving signals, exit and forking to Python."""

from __future__ import annotations

import faulthandler
import gc
import os
import shlex
import threading
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import jpype
import jpype.config

from jmsclient.errors import ConfigurationError, describe_error
from jmsclient.system.exit_hooks import at_exit
from jmsclient.system.fork import after_fork
from jmsclient_jvm.client_log import forward_client_log
from jmsclient_jvm.errors import MissingRequirementError
from jmsclient_jvm.requirements import NO_CLASSPATH, find_jvm_library

OPTIONS_VARIABLE = "JMSCLIENT_JVM_OPTIONS"
READER_JAR = str(Path(__file__).with_name("java") / "reader.jar")
SUPPORT_JAR = str(Path(__file__).with_name("java") / "support.jar")
_IBM_LOG_SETTINGS = ("com.ibm.msg.client.commonservices.log.", "com.ibm.msg.client.config.location")

_lock = threading.Lock()
_owner_pid: int | None = None  # the id of the process that started Java
_classpath: frozenset[str] = frozenset()


def start_jvm(classpath: Sequence[str]) -> None:
    """Start Java, unless it is running.

    Raises:
        ConfigurationError: Java is missing, runs with other jars, or was started before this process was forked.
    """
    global _owner_pid, _classpath
    if _owner_pid not in (None, os.getpid()):
        raise ConfigurationError("Java cannot run in a fork of the process that started it; connect after forking, or use spawn")
    with _lock:
        if _owner_pid is None:
            if jpype.isJVMStarted():  # the application started Java itself
                _extend_classpath(classpath)
            else:
                _launch(classpath)
            _disable_ibm_log()
            _owner_pid, _classpath = os.getpid(), frozenset(classpath)
            after_fork(_remove_gc_hook)
    if missing := [path for path in classpath if path not in _classpath and not os.path.isdir(path)]:
        raise ConfigurationError(f"Java is already running without {missing[0]}; give all URLs of a process the same classpath")


def attach_thread() -> None:
    """Set this thread's context class loader, which Java clients use to find their own classes."""
    loader = jpype.JClass("jmsclient.MessageReader").class_.getClassLoader()
    jpype.JClass("java.lang.Thread").currentThread().setContextClassLoader(loader)


def detach_thread() -> None:
    """Detach the current thread from the JVM, because the thread is about to end."""
    if jpype.isJVMStarted():
        jpype.JClass("java.lang.Thread").detach()


def _extend_classpath(classpath: Sequence[str]) -> None:
    for path in (*classpath, READER_JAR, SUPPORT_JAR):
        jpype.addClassPath(path)


def _launch(classpath: Sequence[str]) -> None:
    if not classpath:
        raise MissingRequirementError(NO_CLASSPATH)
    library = find_jvm_library()
    jpype.config.destroy_jvm = False  # otherwise exit waits for the client's threads
    jpype.config.onexit = False  # JPype's exit hook would run before connections are closed
    # Disable faulthandler now. Disabling it later, as pytest does, would remove the SIGSEGV handler that Java depends on.
    faulthandler.disable()
    try:
        options = shlex.split(os.environ.get(OPTIONS_VARIABLE, "").replace("\\", "\\\\"))
        given = (*options, *os.environ.get("JAVA_TOOL_OPTIONS", "").split(), *os.environ.get("_JAVA_OPTIONS", "").split())
        if not any(option.endswith("GC") for option in given):
            options.insert(0, "-XX:+UseSerialGC")
        # After each of Java's garbage collections, JPype runs a full one in Python. A larger young generation makes both rarer.
        if not any(word in option for option in given for word in ("-Xm", "HeapSize", "New", "RAM")):
            options[:0] = ["-Xms96m", "-XX:NewSize=80m"]
        elif not any(word in option for option in given for word in ("-Xms", "InitialHeapSize", "InitialRAM")):
            options.insert(0, "-Xms32m")
        options[:0] = ["-Xrs", "-XX:-UsePerfData"]  # -Xrs leaves SIGTERM and SIGINT to Python
        options.insert(0, "-Dslf4j.internal.verbosity=ERROR")  # suppress the warning if the user has an SLF4J provider too
        jars = [*classpath, READER_JAR, SUPPORT_JAR]
        jpype.startJVM(*options, jvmpath=library, classpath=jars, interrupt=True, convertStrings=True)
    except (OSError, RuntimeError, ValueError) as error:
        raise ConfigurationError(f"Java did not start: {describe_error(error)}; check JAVA_HOME and {OPTIONS_VARIABLE}") from error
    at_exit(partial(_stop_callbacks, forward_client_log()), last=True)
    system = jpype.JClass("java.lang.System")
    system.setOut(system.err)  # a client's log must not mix with the output of a command


def _disable_ibm_log() -> None:
    """Keep IBM's client from writing `mqjms.log.0` into the working folder, unless the user has configured its log."""
    properties = jpype.JClass("java.lang.System").getProperties()
    if not any(str(name).startswith(_IBM_LOG_SETTINGS) for name in properties.stringPropertyNames()):
        properties.setProperty("com.ibm.msg.client.commonservices.log.status", "OFF")


def _stop_callbacks(log_handler: Any) -> None:
    """Stop the clients' log, and JPype's thread that frees Python objects.

    Either would abort the process by taking the GIL during finalization.
    """
    if _owner_pid == os.getpid():
        if log_handler is not None:
            log_handler.close()
        _remove_gc_hook()
        # JPype stops this thread only when it destroys the JVM. Its class is not public API, so ignore a missing class or method.
        with suppress(TypeError, AttributeError):
            jpype.JClass("org.jpype.ref.JPypeReferenceQueue").getInstance().stop()


def _remove_gc_hook() -> None:
    """Stop Python's garbage collector from calling Java's. That call hangs in a forked child, which lacks Java's threads."""
    gc.callbacks[:] = [callback for callback in gc.callbacks if getattr(callback, "__module__", None) != "_jpype"]
