"""The platforms whose programs this kernel runs, for `buildx ls` and `buildx inspect`."""

import platform
from pathlib import Path

from agent.images.platforms import Platform, parse_platform

_EMULATORS = ("x86_64", "i386", "aarch64", "arm", "riscv64", "ppc64le", "s390x")


def runnable_platforms(settings: Path = Path("/proc/sys")) -> list[Platform]:
    """Return the machine's own platform, then those that the kernel or QEMU emulates."""
    found = [platform.machine()]
    if (settings / "abi/vsyscall32").exists():
        found.append("i386")
    found += [
        each for each in _EMULATORS if _is_usable(settings / f"fs/binfmt_misc/qemu-{each}")
    ]
    return list(dict.fromkeys(parse_platform(f"linux/{each}") for each in found))


def _is_usable(entry: Path) -> bool:
    """Whether an emulator is on, and held open by the kernel (F): containers do not have it."""
    try:
        lines = entry.read_text().splitlines()
    except OSError:
        return False
    return "enabled" in lines and any(
        line.startswith("flags:") and "F" in line for line in lines
    )
