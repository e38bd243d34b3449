"""Mounts the source in a volume's options: an NFS or CIFS share, a device, a tmpfs.

The options `type`, `o` and `device` are those of mount(8). As under Docker, the kernel mounts
NFS and CIFS without a package on the host; it needs the server's address instead of its name.
If the package's helper (`mount.nfs`, `mount.cifs`) is installed, it is used, because it
supports more options. Called by `volumes`; blocking.
"""

import re
import shutil
import socket
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import override

import msgspec

from agent.task_delays import MOUNT_SECONDS
from shoal.common.linux import libc
from shoal.common.linux.programs import run_program
from shoal.common.masked_text import TextMask, mask_passwords
from shoal.model.errors import InvalidArgument
from shoal.model.volumes.local_volumes import is_network_filesystem

MASK = "********"
_PASSWORD_OPTIONS = frozenset({"pass", "passwd", "password", "password2", "secret"})
_CIFS_TYPES = ("cifs", "smb3")
_NETWORK_TYPES = ("nfs", "nfs4", *_CIFS_TYPES)
_OPTION = re.compile(r"[^,]+")
_CIFS_OPTION = re.compile(r"(?i:pass\w*)=(?:[^,]|,,)*|[^,]+")
"""Matches one CIFS mount option; a comma in a password is written twice."""
_FLAGS = {
    "rw": 0,
    "ro": 1,
    "nosuid": 2,
    "nodev": 4,
    "noexec": 8,
    "sync": 16,
    "noatime": 1024,
    "nodiratime": 2048,
    "relatime": 1 << 21,
}
_SERVER = re.compile(r"(?:(?P<share>//)(?:[^/@]*@)?)?(?P<host>\[[^\]]+\]|[^:/]+)(?=[:/])")
_UNSAFE = re.compile(r"[\s\\#]")
_MOUNT_SECONDS = MOUNT_SECONDS - 10
"""Mount timeout: enough for a server to spin up its disks, but below the caller's."""
_WITH_MOUNT_CALL = ("env", "LIBMOUNT_FORCE_MOUNT2=always")
"""Since version 2.39, mount(8) would use fsconfig(2), which limits a value to 255 bytes."""

Resolve = Callable[[str], str]
"""Returns the address of a host name."""


class ServerMountFailed(InvalidArgument):
    """A file server's share was not mounted. That may pass, as when the network comes up."""


class MountSource(msgspec.Struct, frozen=True, kw_only=True):
    """What to mount. `without_helper`: use only the kernel, not a `mount.TYPE` helper."""

    type: str
    device: str
    options: tuple[str, ...] = ()
    without_helper: bool = False

    @override
    def __str__(self) -> str:
        """Return the mount(8) command, with passwords masked."""
        shown_options = ",".join(_masked(option) for option in self.options)
        device = mask_passwords(self.device, MASK)
        return f"mount -t {self.type}{f' -o {shown_options}' if shown_options else ''} {device}"

    def mask_passwords(self, text: str) -> str:
        """Mask this mount's passwords in a text, such as the output of mount(8)."""
        options = (option.partition("=") for option in self.options)
        passwords = (value for name, _, value in options if name.lower() in _PASSWORD_OPTIONS)
        parts = {part: MASK for password in passwords for part in password.split(",,")}
        return mask_passwords(TextMask(parts, everywhere=True).apply(text), MASK)


def source_of(
    options: Mapping[str, str],
    resolve: Resolve,
    has_helper: Callable[[str], bool] = lambda kind: shutil.which(f"mount.{kind}") is not None,
) -> MountSource:
    """Return the mount for a volume's options; OSError if the server name does not resolve."""
    kind, device = options["type"] or "none", options["device"]
    pattern = _CIFS_OPTION if kind in _CIFS_TYPES else _OPTION
    mount_options: tuple[str, ...] = tuple(pattern.findall(options.get("o", "")))
    source = MountSource(type=kind, device=device, options=mount_options)
    if kind not in _NETWORK_TYPES:
        return source
    names = {option.partition("=")[0].lower() for option in mount_options}
    server = _SERVER.match(device)
    if has_helper(kind) and server is not None and not names & _PASSWORD_OPTIONS:
        return source
    if names & {"addr", "ip"}:
        mount_options = tuple(_resolve_address(option, resolve) for option in mount_options)
    elif server is not None:
        mount_options = (*mount_options, f"addr={resolve(server['host'].strip('[]'))}")
    return MountSource(type=kind, device=device, options=mount_options, without_helper=True)


def mount(volume: str, options: Mapping[str, str], mountpoint: Path) -> None:
    """Mount a volume's source, or raise InvalidArgument with the command and the reason."""
    is_on_server = is_network_filesystem(options["type"])
    failure = ServerMountFailed if is_on_server else InvalidArgument
    try:
        source = source_of(options, address_of)
    except OSError as error:
        raise failure(
            f"failed to mount local volume {volume}: error resolving passed in network volume"
            f" address: {error}",
            field="Options",
        ) from error
    has_comma = any(",," in option for option in source.options)
    mount_source = _mount_by_kernel if has_comma else _mount_by_program
    if reason := mount_source(source, mountpoint):
        raise failure(
            f"failed to mount local volume {volume}: {source}: {reason}", field="Options"
        )


def _mount_by_kernel(source: MountSource, mountpoint: Path) -> str:
    """Mount by system call; return the error or "".

    Unlike mount(8), this keeps a password's doubled comma.
    """
    flags = sum({_FLAGS[option] for option in source.options if option in _FLAGS})
    data = ",".join(option for option in source.options if option not in _FLAGS)
    try:
        libc.mount(source.device, mountpoint, flags, source.type, data)
    except OSError as error:
        return str(error.strerror)
    return ""


def _mount_by_program(source: MountSource, mountpoint: Path) -> str:
    """Mount with mount(8); return the error or ""."""
    # In a file, because every user of the host can read command lines.
    words = (
        source.device,
        str(mountpoint),
        source.type,
        ",".join(source.options) or "defaults",
    )
    with tempfile.NamedTemporaryFile("w", suffix=".fstab") as table:
        table.write(" ".join(map(_escaped, words)) + " 0 0\n")
        table.flush()
        internal = ("--internal-only",) if source.without_helper else ()
        command = ["mount", *internal, "--fstab", table.name, "--", str(mountpoint)]
        answer = run_program([*_WITH_MOUNT_CALL, *command], seconds=_MOUNT_SECONDS)
    if answer.status == 0:
        return ""
    # Only the first line: the second one just points to dmesg.
    reason, _, _ = source.mask_passwords(answer.output).partition("\n")
    return reason or f"mount exited with status {answer.status}"


def address_of(host: str) -> str:
    """Resolve a name as other programs on the host do."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        raise OSError(f"{host}: {error.strerror or error}") from error
    return str(found[0][4][0])


def _resolve_address(option: str, resolve: Resolve) -> str:
    name, _, value = option.partition("=")
    return f"{name}={resolve(value)}" if name.lower() in ("addr", "ip") else option


def _masked(option: str) -> str:
    name, _, value = option.partition("=")
    return f"{name}={MASK}" if name.lower() in _PASSWORD_OPTIONS and value else option


def _escaped(word: str) -> str:
    return _UNSAFE.sub(lambda found: f"\\{ord(found[0]):03o}", word)
