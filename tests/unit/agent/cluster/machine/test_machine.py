"""What an agent reports about its machine."""

from pathlib import Path

import pytest

from agent.cluster.machine.description import MachineDescriber, kernel_need
from shoal.common.host.boots import SANDBOX_BOOT_FILE


def test_machine_reports_the_kernels_boot_id(tmp_path: Path) -> None:
    kernel = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    assert MachineDescriber(tmp_path).report().boot_id == kernel


def test_sandbox_host_reports_its_own_boot_id_and_marker(tmp_path: Path) -> None:
    (tmp_path / SANDBOX_BOOT_FILE).write_text("b1\n")
    report = MachineDescriber(tmp_path).report()
    assert (report.boot_id, report.reboot_needed, report.reboot_needed_since) == (
        "b1",
        "",
        None,
    )
    (tmp_path / "reboot-required").touch()
    report = MachineDescriber(tmp_path).report()
    assert report.reboot_needed == f"{tmp_path}/reboot-required exists"
    assert report.reboot_needed_since is not None


@pytest.mark.parametrize(
    ("running", "installed", "is_needed"),
    [
        ("6.1.0-9-amd64", "6.1.0-18-amd64", True),
        ("6.1.0-18-amd64", "6.1.0-9-amd64", False),
        ("6.1.0-9-amd64", "6.1.0-18-cloud-amd64", False),
        ("6.12.9+deb13-amd64", "6.12.38+deb13+1-amd64", True),
        ("6.8.0-45-generic", "6.8.0-101-generic", True),
        ("6.6.31+rpt-rpi-v8", "6.6.51+rpt-rpi-2712", False),
        ("6.6.31+rpt-rpi-v8", "6.6.51+rpt-rpi-v8", True),
        ("6.1.0-9-amd64", "linux", False),
    ],
)
def test_newer_kernel_of_running_flavour_needs_reboot(
    tmp_path: Path, running: str, installed: str, is_needed: bool
) -> None:
    for release in (running, installed):
        (tmp_path / f"vmlinuz-{release}").touch()
    reason, since = kernel_need(tmp_path, running)
    assert (installed in reason, since is not None) == (is_needed, is_needed)
