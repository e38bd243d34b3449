"""Lists the platforms that this kernel can run, for `buildx ls` and for a failed RUN."""

import platform
from pathlib import Path

from agent.images.platforms import Platform, fits, parse_platform

_EMULATORS = ("x86_64", "i386", "aarch64", "arm", "riscv64", "ppc64le", "s390x")
_SETTINGS = Path("/proc/sys")


def runnable_platforms(settings: Path = _SETTINGS) -> list[Platform]:
    """Return the native platform, then the platforms that the kernel or QEMU emulates."""
    found = [platform.machine()]
    if (settings / "abi/vsyscall32").exists():
        found.append("i386")
    found += [
        emulator
        for emulator in _EMULATORS
        if _is_usable(settings / f"fs/binfmt_misc/qemu-{emulator}")
    ]
    return list(dict.fromkeys(parse_platform(f"linux/{machine}") for machine in found))


def emulator_advice(wanted: Platform, settings: Path = _SETTINGS) -> str:
    """Return what to do so that this kernel runs a platform's programs; "" if it does."""
    if any(fits(wanted, runnable) for runnable in runnable_platforms(settings)):
        return ""
    return (
        f"{platform.node()} cannot run {wanted} programs: run `sudo apt install"
        " qemu-user-static` there"
    )


def _is_usable(entry: Path) -> bool:
    """Whether an emulator is enabled with the F flag, which makes it work in containers."""
    try:
        lines = entry.read_text().splitlines()
    except OSError:
        return False
    return "enabled" in lines and any(
        line.startswith("flags:") and "F" in line for line in lines
    )
