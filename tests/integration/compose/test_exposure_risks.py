"""Deploys that would open a database's port, or use an override file that Git ignores."""

import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from shoal.cli.compose.origin import ignored_overrides
from shoal.cli.compose.project import Project
from shoal.model.apps.records import ProjectOrigin
from shoal.model.apps.risks import RiskKind
from tests.project_files import project_of
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated

OVERRIDE = "compose.override.yaml"
FILES = {
    "compose.yaml": "services:\n  db: {image: db}\n",
    OVERRIDE: "services:\n  db: {environment: {AUTH: trust}}\n",
}


def loaded(files: dict[str, str], **options: Any) -> Project:
    with TemporaryDirectory() as directory:
        return project_of(Path(directory), files, name=APP, **options)


def publishing(entry: str, service: str = "db") -> dict[str, Any]:
    text = f"services:\n  {service}: {{image: db, ports: ['{entry}']}}\n"
    return loaded({"compose.yaml": text}).document


@simulated
async def test_new_database_port_needs_consent_once(shop: AppCluster) -> None:
    (risk,) = await shop.unconfirmed_risks(publishing("5432:5432"), confirmed=())
    assert risk.kind == RiskKind.DATABASE_PORT
    assert "PostgreSQL's port 5432" in risk.message
    assert "write 0.0.0.0:5432:5432" in risk.message
    await shop.deploy(publishing("5432:5432"), confirmed=(risk.id,))
    assert not await shop.risks(publishing("5432:5432"))
    assert not await shop.risks(publishing("15432:5432"))
    assert not await shop.risks(publishing("5432:5432", "renamed"), remove_orphans=True)
    assert await shop.risks(publishing("5433:5432", "second"))


@simulated
async def test_only_a_database_port_without_an_address_is_risky(shop: AppCluster) -> None:
    for entry in ("0.0.0.0:5432:5432", "[::]:5432:5432", "0.0.0.0::6379", "5432:80"):
        assert not await shop.risks(publishing(entry)), entry
    for entry in ("6379", "13306:3306", "27017-27019:27017"):
        assert await shop.risks(publishing(entry)), entry


@simulated
async def test_loopback_port_is_risky_only_when_it_becomes_public(shop: AppCluster) -> None:
    await shop.deploy(publishing("127.0.0.1:5432:5432"), confirmed=())
    assert await shop.risks(publishing("5432:5432"))


@simulated
async def test_ignored_override_needs_consent_at_its_first_use(shop: AppCluster) -> None:
    plain, merged = loaded({"compose.yaml": FILES["compose.yaml"]}), loaded(FILES)
    origin = ProjectOrigin(directory="/shop")
    options = {"origin": origin, "written": merged.written, "ignored_overrides": (OVERRIDE,)}
    assert await shop.risks(merged.document, **options)
    await shop.deploy(plain.document, written=plain.written, origin=origin)
    (risk,) = await shop.unconfirmed_risks(merged.document, confirmed=(), **options)
    assert risk.kind == RiskKind.IGNORED_OVERRIDE
    assert OVERRIDE in risk.message
    await shop.deploy(merged.document, confirmed=(risk.id,), **options)
    assert not await shop.risks(merged.document, **options)


@pytest.mark.parametrize(
    ("ignored", "files", "expected"),
    [
        (OVERRIDE, (), (OVERRIDE,)),
        (OVERRIDE, tuple(FILES), ()),
        ("*.log", (), ()),
        ("*", (), ()),
    ],
)
def test_only_an_unnamed_override_that_git_ignores_is_reported(
    tmp_path: Path, ignored: str, files: tuple[str, ...], expected: tuple[str, ...]
) -> None:
    subprocess.run(["git", "init", "-q", str(tmp_path)], check=True)
    project = project_of(tmp_path, FILES | {".gitignore": ignored}, name=APP, files=files)
    assert ignored_overrides(project.directory, project.found_files) == expected
