"""Identifies a host's boot, and tells a sandbox's host from a machine.

The hosts of a sandbox share the machine's kernel, so `shoal sandbox` writes an ID of their own
into their run directories, which only a reboot or a power cut of that host empties.
"""

from pathlib import Path

SANDBOX_BOOT_FILE = "sandbox-boot-id"
SANDBOX_RESET_FILE = "sandbox-reset"
"""A FIFO; a line that is written to it has the sandbox reboot this host."""
_KERNEL_BOOT_FILE = Path("/proc/sys/kernel/random/boot_id")


def is_sandbox_host(run: Path) -> bool:
    """Whether the host with this run directory belongs to a sandbox."""
    return (run / SANDBOX_BOOT_FILE).exists()


def host_boot_id(run: Path) -> str:
    """Return an ID that is new with each boot of the host, and survives restarts of daemons."""
    file = run / SANDBOX_BOOT_FILE if is_sandbox_host(run) else _KERNEL_BOOT_FILE
    return file.read_text().strip()
