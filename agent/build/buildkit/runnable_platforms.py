"""Lists the platforms that this kernel can run, for `buildx ls` and `buildx inspect`."""

import platform
from pathlib import Path

from agent.images.platforms import Platform, parse_platform

_EMULATORS = ("x86_64", "i386", "aarch64", "arm", "riscv64", "ppc64le", "s390x")


def runnable_platforms(settings: Path = Path("/proc/sys")) -> list[Platform]:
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


def _is_usable(entry: Path) -> bool:
    """Whether an emulator is enabled with the F flag, which makes it work in containers."""
    try:
        lines = entry.read_text().splitlines()
    except OSError:
        return False
    return "enabled" in lines and any(
        line.startswith("flags:") and "F" in line for line in lines
    )
