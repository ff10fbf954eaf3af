"""Process identity and liveness on macOS and Windows. In case of doubt, a process counts as alive."""

from __future__ import annotations

import hashlib
import subprocess
import sys
from functools import lru_cache

import psutil


def has_exited(pid: int, started: str) -> bool:
    """Return whether the process with this ID and start time is known to have exited."""
    try:
        process = psutil.Process(pid)
        if sys.platform == "win32":
            exited = not psutil.pid_exists(pid) or abs(process.create_time() - int(started)) > 2
        # On macOS a start time can shift when the clock is set, so a different start time does not prove that the ID was reused.
        else:
            exited = process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True
    except (psutil.Error, OSError, OverflowError, ValueError):
        return False
    return bool(exited)


def start_time(pid: int) -> str:
    """Return when a process started, in seconds since 1970, or an empty string if that is unknown."""
    try:
        return str(int(psutil.Process(pid).create_time()))
    except (psutil.Error, OSError):
        return ""


@lru_cache(maxsize=1)
def pid_scope(pid: int) -> str:
    """Return a hash that identifies the system within which process IDs are comparable, or an empty string if it is unknown."""
    try:
        identity = _system_identity()
    except (OSError, subprocess.SubprocessError):
        return ""
    return hashlib.sha256(identity).hexdigest()[:12] if identity else ""


if sys.platform == "win32":
    import socket
    import winreg

    def _system_identity() -> bytes:
        access = winreg.KEY_READ | winreg.KEY_WOW64_64KEY
        with winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, r"SOFTWARE\Microsoft\Cryptography", access=access) as key:
            machine_guid, _ = winreg.QueryValueEx(key, "MachineGuid")
        # Cloned machines and containers can share the GUID and the host name, but not their network adapters.
        adapters = sorted(
            entry.address for adapter in psutil.net_if_addrs().values() for entry in adapter if entry.family == psutil.AF_LINK
        )
        return repr((machine_guid, socket.gethostname(), adapters)).encode()

else:

    def _system_identity() -> bytes:
        return subprocess.check_output(
            ["/usr/sbin/sysctl", "-n", "kern.bootsessionuuid"], stderr=subprocess.DEVNULL, timeout=5
        ).strip()
