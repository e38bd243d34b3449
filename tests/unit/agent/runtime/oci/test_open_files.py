"""Execs start with the requested soft limit of open files."""

from pathlib import Path
from typing import Any

import pytest

from agent.runtime.oci.open_files import with_soft_limit


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "bin").mkdir()
    for name in ("sh", "tool"):
        (tmp_path / "bin" / name).touch(0o755)
    (tmp_path / "bin/text").touch(0o644)
    return tmp_path


def arguments(root: Path, *command: str, soft: int = 100) -> list[str]:
    limits = [{"type": "RLIMIT_NPROC", "soft": 1, "hard": 2}]
    limits += [{"type": "RLIMIT_NOFILE", "soft": soft, "hard": 200}]
    process: dict[str, Any] = {"args": list(command), "cwd": "/bin", "env": ["PATH=/x:/bin"]}
    return list(with_soft_limit(process | {"rlimits": limits}, root)["args"])


def test_shell_wrapper_lowers_soft_limit(root: Path) -> None:
    for command in (["tool", "a b"], ["/bin/tool"], ["./tool"]):
        found = arguments(root, *command)
        assert (found[:2], found[3:]) == (["/bin/sh", "-c"], ["100", *command])


def test_shell_is_also_found_on_path(root: Path) -> None:
    (root / "x").mkdir()
    (root / "bin/sh").rename(root / "x/sh")
    assert arguments(root, "tool")[:2] == ["sh", "-c"]


def test_missing_or_non_executable_command_is_not_wrapped(root: Path) -> None:
    for name in ("nothing", "/bin/nothing", "text", "/bin"):
        assert arguments(root, name) == [name]


def test_no_wrapper_if_limits_are_equal_or_shell_is_missing(root: Path) -> None:
    assert arguments(root, "tool", soft=200) == ["tool"]
    (root / "bin/sh").unlink()
    assert arguments(root, "tool") == ["tool"]
