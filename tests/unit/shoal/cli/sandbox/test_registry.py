from pathlib import Path

import pytest

from shoal.cli.sandbox.plan import SandboxPlan
from shoal.cli.sandbox.registry import Registry
from shoal.model.errors import Internal, NotFound


def plan(base: Path, name: str) -> SandboxPlan:
    return SandboxPlan(name=name, subnet=3, managers=1, workers=0, uplink=False, base=base)


def test_saved_sandboxes_are_found_and_listed(tmp_path: Path) -> None:
    registry = Registry(tmp_path)
    registry.save(plan(tmp_path, "b"))
    registry.save(plan(tmp_path, "a"))
    assert registry.get("a") == plan(tmp_path, "a")
    assert [found.name for found in registry.list()] == ["a", "b"]


def test_missing_directory_has_no_sandboxes(tmp_path: Path) -> None:
    registry = Registry(tmp_path / "none")
    assert registry.find("a") is None
    assert registry.list() == []
    with pytest.raises(NotFound, match="shoal sandbox up --name a"):
        registry.get("a")


def test_directory_without_a_record_is_ignored(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "b").write_text("")
    assert Registry(tmp_path).list() == []


def test_corrupt_record_error_names_its_path(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "sandbox.json").write_text("{")
    with pytest.raises(Internal, match=r"sandbox\.json cannot be read"):
        Registry(tmp_path).find("a")


def test_sandbox_of_version_0_2_has_no_mesh(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "sandbox.json").write_text(
        '{"name":"a","subnet":3,"managers":1,"workers":0,"uplink":false,"base":"/b",'
        '"forwarding_was":""}'
    )
    assert Registry(tmp_path).get("a") == plan(tmp_path, "a")
