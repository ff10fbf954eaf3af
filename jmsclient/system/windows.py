"""Win32 file calls: owner-only access lists, sharing modes and atomic appends. Import it only on Windows."""

from __future__ import annotations

import sys

assert sys.platform == "win32"

import errno
import msvcrt
import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import cache
from pathlib import Path

import ntsecuritycon
import pywintypes
import win32api
import win32file
import win32security

ADMINISTRATORS = ("S-1-5-18", "S-1-5-32-544")
"""The security IDs of the system account and the Administrators group, which are trusted like root on Unix."""
_OPEN_TIMEOUT = 0.5


@cache
def current_user() -> str:
    """Return the security ID of this process's user."""
    with closing(win32security.OpenProcessToken(win32api.GetCurrentProcess(), win32security.TOKEN_QUERY)) as token:
        user, _ = win32security.GetTokenInformation(token, win32security.TokenUser)
    return str(win32security.ConvertSidToStringSid(user))


def has_trusted_owner(file: int, path: Path) -> bool:
    """Return whether an open file belongs to this user or an administrator. Raises OSError.

    The result is False on a FAT file system, where files have no owner.
    """
    with _as_os_error(path):
        security = win32security.GetKernelObjectSecurity(msvcrt.get_osfhandle(file), win32security.OWNER_SECURITY_INFORMATION)
        owner = security.GetSecurityDescriptorOwner()
        return owner is not None and win32security.ConvertSidToStringSid(owner) in (current_user(), *ADMINISTRATORS)


def open_file(path: str | Path, flags: int, *, follow_links: bool = False) -> int:
    """Open a file in binary mode, like `os.open`. Only this user can access a file that it creates.

    While it is open, the file can be renamed or deleted, unless `flags` has O_RDWR. Raises OSError.
    """
    deadline = time.monotonic() + _OPEN_TIMEOUT
    while True:
        try:
            with _as_os_error(path):
                file = _create_file(path, flags, follow_links)
            break
        # Retry, because Windows also raises this while another process deletes the file or a virus scanner reads it.
        except PermissionError:
            if time.monotonic() >= deadline:
                raise
            time.sleep(0.01)
    if not follow_links and os.path.islink(path):
        os.close(file)
        raise OSError(errno.EINVAL, "a symbolic link is not allowed here", str(path))
    return file


def _create_file(path: str | Path, flags: int, follow_links: bool) -> int:
    access = ntsecuritycon.FILE_GENERIC_READ
    sharing = win32file.FILE_SHARE_READ | win32file.FILE_SHARE_WRITE
    if flags & os.O_APPEND:
        access |= ntsecuritycon.FILE_APPEND_DATA  # the C library's O_APPEND seeks and then writes, which is not atomic
    elif flags & (os.O_WRONLY | os.O_RDWR):
        access |= ntsecuritycon.FILE_GENERIC_WRITE
    if not flags & os.O_RDWR:
        sharing |= win32file.FILE_SHARE_DELETE
    creation = win32file.OPEN_EXISTING
    if flags & os.O_CREAT:
        creation = win32file.CREATE_NEW if flags & os.O_EXCL else win32file.OPEN_ALWAYS
    security = pywintypes.SECURITY_ATTRIBUTES()
    security.bInheritHandle = False
    security.SECURITY_DESCRIPTOR = win32security.ConvertStringSecurityDescriptorToSecurityDescriptor(
        f"O:{current_user()}D:P(A;;FA;;;{current_user()})",  # full access for the owner; nothing inherited from the folder
        win32security.SDDL_REVISION_1,
    )
    options = 0 if follow_links else win32file.FILE_FLAG_OPEN_REPARSE_POINT
    handle = win32file.CreateFile(str(path), access, sharing, security, creation, options, None)
    return msvcrt.open_osfhandle(handle.Detach(), os.O_NOINHERIT)


@contextmanager
def _as_os_error(path: str | Path) -> Iterator[None]:
    try:
        yield
    except pywintypes.error as error:
        raise OSError(0, error.strerror, str(path), error.winerror) from error
