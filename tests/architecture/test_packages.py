"""Every folder with modules is a package; wheels and import contracts skip other folders."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_folders_of_modules_are_packages() -> None:
    folders = {
        module.parent
        for package in ("shoal", "manager", "agent", "proto")
        for module in (ROOT / package).rglob("*.py")
    }
    loose = [folder for folder in folders if not (folder / "__init__.py").exists()]
    assert not loose
