"""A lifeline is a pipe through which a parent sends stop requests to its child process.

The child inherits the read end as a descriptor, or as a handle on Windows.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Any, BinaryIO

VARIABLE = "_JMSCLIENT_LIFELINE"

if sys.platform == "win32":
    import _winapi
    import msvcrt

    def read_byte(lifeline: int) -> bytes:
        """Wait for the parent's next byte. Return `b""` if the pipe is closed."""
        try:
            return bytes(_winapi.ReadFile(lifeline, 1)[0])
        except BrokenPipeError:
            return b""

    def is_readable(lifeline: int) -> bool:
        """Return whether `read_byte` would return at once."""
        try:
            return bool(_winapi.PeekNamedPipe(lifeline)[0])
        except BrokenPipeError:
            return True

    def _inheritance_options(pipe: int, program: str, environment: Mapping[str, str]) -> dict[str, Any]:
        handle = msvcrt.get_osfhandle(pipe)
        os.set_handle_inheritable(handle, True)
        options: dict[str, Any] = {
            "env": {**environment, VARIABLE: str(handle)},
            "startupinfo": subprocess.STARTUPINFO(lpAttributeList={"handle_list": [handle]}),
            # With a handle list, the child inherits the standard streams only if at least one of them is passed explicitly.
            "stderr": sys.__stderr__,
        }
        if program == sys.executable and sys.prefix != sys.base_prefix:
            # A virtual environment's python.exe is only a launcher. Skip it, so that the process ID is the interpreter's.
            options["executable"] = getattr(sys, "_base_executable", program)
            options["env"]["__PYVENV_LAUNCHER__"] = program
        return options

else:
    from jmsclient.system.polling import READABLE, poller

    def read_byte(lifeline: int) -> bytes:
        """Wait for the parent's next byte. Return `b""` if the pipe is closed."""
        return os.read(lifeline, 1)

    def is_readable(lifeline: int) -> bool:
        """Return whether `read_byte` would return at once."""
        poll = poller()
        poll.register(lifeline, READABLE)
        return bool(poll.poll(0))

    def _inheritance_options(pipe: int, program: str, environment: Mapping[str, str]) -> dict[str, Any]:
        return {"env": {**environment, VARIABLE: str(pipe)}, "pass_fds": [pipe]}


def spawn(arguments: Sequence[str], environment: Mapping[str, str], **options: Any) -> tuple[subprocess.Popen[bytes], BinaryIO]:
    """Start a process with these `Popen` options, and return it with the parent's end of its lifeline. Raises OSError."""
    read_end, write_end = os.pipe()
    try:
        # The arguments are trusted, because they start jmsclient itself.
        process = subprocess.Popen(arguments, **(_inheritance_options(read_end, arguments[0], environment) | options))  # noqa: S603
    except OSError:
        os.close(write_end)
        raise
    finally:
        os.close(read_end)
    return process, os.fdopen(write_end, "wb", buffering=0)


class StoppableProcess:
    """A `jmsclient run` process that can be stopped gracefully: by SIGTERM, or on Windows by closing its lifeline."""

    def __init__(self, arguments: Sequence[str], environment: Mapping[str, str], **options: Any) -> None:
        if sys.platform == "win32":
            self.process, self._lifeline = spawn(arguments, environment, **options)
        else:
            self.process = subprocess.Popen(arguments, env=environment, **options)  # noqa: S603  # a trusted jmsclient command

    def stop(self, timeout: float, *, kill: bool = False) -> int:
        """Stop or kill the process, and return its exit code. Raises subprocess.TimeoutExpired."""
        if kill:
            self.process.kill()
        if sys.platform == "win32":
            self._lifeline.close()
        else:
            self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout)
