"""Runs the programs of an arm64 root directory on amd64, while it is prepared.

The emulator is registered in a user namespace (Linux 6.7 or newer), which has its own
binfmt_misc. So nothing else on this machine becomes able to run arm64 programs.
"""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

TOOLS = "qemu-user,libc6,libgcc-s1"
"""The native packages of Debian 13 that this needs. Its emulator is linked statically."""

# A 64-bit ELF file for machine 183, which is arm64. With F, it works in a chroot.
_MAGIC = r"\x7fELF\x02" + r"\x00" * 13 + r"\xb7\x00"
_MASK = r"\xff" * 5 + r"\x00" * 13 + r"\xff\xff"
_HANDLER = f":arm64:M::{_MAGIC}:{_MASK}:{{tools}}/usr/bin/qemu-aarch64:PF"
_AWAIT_IDS = 'echo; read mapped; exec unshare --mount sh -ec "$0" register "$1"'
_REGISTER = """
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
printf %s "$1" >/proc/sys/fs/binfmt_misc/register
echo registered; cat
"""
_MOUNT = "/run/native"
_WITH_TOOLS = f"""
mount -t tmpfs none "$1/run"; mkdir "$1{_MOUNT}"; mount --bind -o ro "$2" "$1{_MOUNT}"
shift 2; exec "$@"
"""
_LIBRARIES = f"{_MOUNT}/usr/lib/x86_64-linux-gnu"
NATIVE_PYTHON = f"""
loader="{_LIBRARIES}/ld-linux-x86-64.so.2 --library-path {_LIBRARIES}"
python="$loader {_MOUNT}/python/bin/python"
"""
"""Makes `UNPACK_PACKAGE` use the native Python, which compiles the same bytecode faster."""


@contextlib.contextmanager
def arm64_programs(tools: Path) -> Iterator[tuple[str, ...]]:
    """Yield the prefix of a command that can start arm64 programs. `tools` has `TOOLS`."""
    handler = _HANDLER.format(tools=tools)
    command = ["unshare", "--user", "sh", "-ec", _AWAIT_IDS, _REGISTER, handler]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, bufsize=0) as holder:
        assert holder.stdout.readline(), "cannot create a user namespace"
        for kind in ("uid", "gid"):
            Path(f"/proc/{holder.pid}/{kind}_map").write_text("0 0 65536")
        holder.stdin.write(b"\n")
        assert holder.stdout.readline(), "binfmt_misc in a user namespace needs Linux 6.7"
        # Pointer authentication and SVE, which the default CPU has, are slow to emulate.
        yield ("nsenter", "--user", f"--target={holder.pid}", "env", "QEMU_CPU=cortex-a72")


def with_tools(root: Path, tools: Path) -> tuple[str, ...]:
    """Return the prefix of a command after which `NATIVE_PYTHON` works in the root."""
    return ("sh", "-ec", _WITH_TOOLS, "mount", str(root), str(tools))
