"""Deploys that would open a database's port, use an ignored override, or serve secrets."""

import asyncio
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from msgspec.structs import replace

from manager.apps.commands.deployer import Deployer
from manager.store.codec import encode
from shoal.cli.apps.deploy.site_files import sensitive_files
from shoal.cli.compose.origin import ignored_overrides
from shoal.cli.compose.project import Project
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.apps.records import ProjectOrigin
from shoal.model.apps.risks import RiskKind
from shoal.model.objects import ContainerStatus
from tests.project_files import project_of
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated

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
    found = project_of(tmp_path, FILES | {".gitignore": ignored}, name=APP, files=files)
    assert ignored_overrides(found.directory, found.found_files) == expected


def test_static_site_lists_the_sensitive_files_that_its_image_gets(tmp_path: Path) -> None:
    sensitive = ("DUMP.SQL.gz", "a/credentials.json", "app.sqlite3-wal", "wp-config.php")
    others = ("index.html", "jquery.sqlite.js", "a/Thumbs.db", "x.sql/index.html", "data.json")
    unsent = ("old/dump.sql", ".cache/a.db", "node_modules/a/credentials.json")
    files = dict.fromkeys((*sensitive, *others, *unsent), "") | {".dockerignore": "old"}
    assert sensitive_files(project_of(tmp_path, files)) == sensitive
    assert sensitive_files(project_of(tmp_path, {"Dockerfile": "FROM web"})) is None


def site(*files: str) -> dict[str, Any]:
    return {"origin": ProjectOrigin(directory="/shop"), "sensitive_files": files}


@simulated
async def test_sensitive_file_of_a_site_needs_consent_once(shop: AppCluster) -> None:
    web = project(web="web")
    (risk,) = await shop.unconfirmed_risks(web, confirmed=(), **site("a.sql"))
    assert risk.kind == RiskKind.FILE_SERVED
    await shop.deploy(web, confirmed=(risk.id,), **site("a.sql"))
    assert not await shop.risks(web, **site("a.sql"))
    (message,) = await shop.risks(web, **site("a.sql", "b.sql"))
    assert "download b.sql, which" in message
    await shop.deploy(web, confirmed=(), **site())
    assert await shop.risks(web, **site("a.sql"))


@simulated
async def test_file_that_a_site_served_at_the_upgrade_needs_no_consent(
    shop: AppCluster,
) -> None:
    async def answer(node, path: str, headers) -> tuple[int, bytes]:
        if path.endswith("/files?path=%2Fsite%2Fdb"):
            return 200, encode({"Entries": [{"name": "a.sql"}], "Truncated": False})
        return await shop.answer(node, path, headers)

    await shop.deploy(project(web="web"), origin=ProjectOrigin(directory="/shop"))
    (task,) = map(shop.memory.task, shop.running("web"))
    await shop.report(task, replace(task.status, container=ContainerStatus(container_id="c")))
    await asyncio.sleep(1)
    deployer = Deployer(shop.manager.operations, shop.manager.clock, answer)
    request = DeployRequest(document=project(web="web"), **site("db/a.sql", "db/b.sql"))
    assert (await deployer.project(APP, request)).newly_served == ("db/b.sql",)
