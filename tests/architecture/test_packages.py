"""The folders: each is a package of a size that a reader can survey."""

from collections import Counter
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
MAX_MODULES = 30
LISTS = {"manager/monitoring/problems": "a module for each kind of problem"}
"""Folders of like things, which grouping would not make easier to search."""

USED_BY_PATH = (
    "agent/backups/files/integrity_program.py",
    "agent/backups/files/sqlite_program.py",
    "agent/backups/files/view_program.py",
    "agent/build/builder/copy_program.py",
    "agent/engine/files/copy_program.py",
    "agent/images/unpack.py",
    "agent/logs/search/program.py",
    "agent/plugins/mount_program.py",
    "agent/replication/qemu/block_program.py",
    "agent/runtime/oci/seccomp.json",
    "agent/self_test/probe_program.py",
    "agent/volumes/child_calls.py",
    "manager/ingress/dns/program.py",
    "shoal/cli/git_job/program.py",
    "shoal/common/backup/directory_program.py",
)
"""A daemon of 0.5.0 starts or reads these, also after pip or git has replaced its files."""


def modules_per_folder(*packages: str) -> Counter[str]:
    return Counter(
        str(module.parent.relative_to(ROOT))
        for package in packages
        for module in (ROOT / package).rglob("*.py")
    )


def test_folders_of_modules_are_packages() -> None:
    """Wheels and import contracts skip other folders."""
    folders = modules_per_folder("shoal", "manager", "agent", "proto")
    assert [name for name in folders if not (ROOT / name / "__init__.py").exists()] == []


def test_manager_has_no_loose_module_but_its_entry_point() -> None:
    assert {file.name for file in ROOT.glob("manager/*.py")} == {"__init__.py", "__main__.py"}


def test_large_folders_are_grouped_by_subject() -> None:
    folders = modules_per_folder("shoal", "manager", "agent")
    assert {name for name, count in folders.items() if count > MAX_MODULES} == set(LISTS)


def test_files_that_a_released_daemon_uses_have_not_moved() -> None:
    assert [path for path in USED_BY_PATH if not (ROOT / path).exists()] == []
