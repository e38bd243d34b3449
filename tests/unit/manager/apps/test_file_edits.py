"""Deploys of edited untracked files to a volume that the app has written to."""

from unittest.mock import AsyncMock, patch

import pytest
from msgspec.structs import replace

from manager.admission.deployer_write_checks import StoreLimits
from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from manager.apps.volumes.bind_mounts import Images
from shoal.model.apps.files.project_binds import (
    MAX_KEPT_UNTRACKED_BYTES,
    content_digest,
    file_images,
)
from shoal.model.apps.files.replacements import Replacements
from shoal.model.apps.files.sent_files import EditReport, FileNames, Replacement, SentFiles
from shoal.model.errors import InvalidArgument
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.bind_project import BindProject, Local, binding

CONFIG = project(web=binding("./config:/etc/app"))
ONE = FileNames(first=("app.conf",), count=1)
EDITED = {"./config": Local(edits="2", report=EditReport(replaced=ONE))}


async def written(shop: AppCluster) -> BindProject:
    app = BindProject(shop)
    app.folder = {"./config": Local(untracked="1")}
    await app.deploy(CONFIG)
    app.write_to("shop_config", sent=SentFiles())
    return app


@simulated
async def test_edit_is_a_risk_and_part_of_the_version(shop: AppCluster) -> None:
    app = await written(shop)
    first = Images.of(app.mounts("web")["/etc/app"])
    assert not (await app.deploy(CONFIG)).changed
    app.folder = EDITED
    plan = await app.plan(CONFIG)
    assert [change.fields for change in plan.changes if change.kind == "service"] == [
        ("files",)
    ]
    (risk,) = plan.risks
    assert risk.kind == "untracked-files"
    assert "replaces ./config/app.conf in volume shop_config" in risk.message
    await app.deploy(CONFIG, confirmed=(risk.message,))
    second = Images.of(app.mounts("web")["/etc/app"])
    assert replace(second, edits="") == first
    assert second.edits in file_images(shop.service("web").spec)
    assert (await app.roots(CONFIG))["./config"].has_pending_edits
    app.write_to("shop_config", sent=SentFiles(), applied=(content_digest(second.edits),))
    assert not (await app.roots(CONFIG))["./config"].has_pending_edits
    app.folder = {"./config": Local()}  # also what an older client sends
    assert not (await app.deploy(CONFIG)).changed
    await shop.rollback()
    assert Images.of(app.mounts("web")["/etc/app"]) == first


@simulated
async def test_conflict_is_a_warning_even_without_changes(shop: AppCluster) -> None:
    app = await written(shop)
    app.folder = {"./config": Local(report=EditReport(conflicts=ONE))}
    assert not (await app.deploy(CONFIG)).changed
    assert "warning: ./config/app.conf: not sent" in shop.notices
    assert "`shoal exec -T shop/web tee /etc/app/app.conf <./config/app.conf " in shop.notices
    assert "`shoal app restart shop/web`" in shop.notices


@simulated
async def test_file_that_was_left_out_is_named_again(shop: AppCluster) -> None:
    app = await written(shop)
    app.write_to("shop_config", left_out=("pg/pg_hba.conf",), left_out_count=1)
    assert not (await app.deploy(CONFIG)).changed
    assert "an earlier deploy did not copy pg/pg_hba.conf" in shop.notices


@simulated
async def test_write_after_the_scan_stops_the_deploy(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = {"./config": Local(untracked="1")}
    await app.deploy(CONFIG)
    app.folder = {"./config": Local(untracked="2")}
    request = await app.request(CONFIG, upload=True)
    app.write_to("shop_config")
    with pytest.raises(InvalidArgument, match=r"has just written .*: deploy again"):
        await app.send(request)


@simulated
async def test_copy_of_settings_changes_only_with_the_large_data(shop: AppCluster) -> None:
    app, size = BindProject(shop), MAX_KEPT_UNTRACKED_BYTES + 1
    app.folder = {"./config": Local(untracked="1", size=size)}  # as 0.3 has deployed it
    await app.deploy(CONFIG)
    assert not Images.of(app.mounts("web")["/etc/app"]).edits
    app.folder = {"./config": Local(untracked="1", edits="settings 1", size=size)}
    assert not (await app.deploy(CONFIG)).changed
    for text in "23":
        app.folder = {"./config": Local(text, f"data {text}", size=size, edits=f"small {text}")}
        await app.deploy(CONFIG)
    last = Images.of(app.mounts("web")["/etc/app"])
    await shop.rollback()
    assert last.edits
    assert Images.of(app.mounts("web")["/etc/app"]).edits == last.edits


@simulated
async def test_deployer_gets_no_digests_of_a_privileged_services_files(
    shop: AppCluster,
) -> None:
    app = await written(shop)
    with (
        patch("manager.apps.volumes.project_binds.caller_is_limited", return_value=True),
        patch.object(StoreLimits, "privileges", AsyncMock()) as privileges,
    ):
        for found, sent in (([], (SentFiles(),)), (["a bind mount"], ())):
            privileges.return_value = found
            assert (await app.roots(CONFIG))["./config"].sent == sent


@simulated
async def test_silent_node_is_named_as_the_reason(shop: AppCluster) -> None:
    app = await written(shop)
    app.states["shop_config"] = None
    assert (await app.roots(CONFIG))["./config"].why_unlisted == "no response from w1"


def contested(tracked: str, key: str = "0" * 12) -> dict[str, Local]:
    edit = Replacement(path="app.conf", key=key)
    return {"./config": Local(tracked, report=EditReport(replacements=(edit,)))}


@simulated
async def test_edit_of_a_file_that_the_app_changed_needs_consent_once(shop: AppCluster) -> None:
    app = await written(shop)
    before, app.folder = app.mounts("web"), contested("edited")
    with pytest.raises(UnconfirmedRisks) as refusal:
        await app.deploy(CONFIG, confirmed=())
    (risk,) = refusal.value.risks
    assert app.mounts("web") == before
    await app.deploy(CONFIG, confirmed=("file-replaced",))
    accepted = Replacements.of_label(Images.of(app.mounts("web")["/etc/app"]).replaces)
    assert accepted.keys == {"0" * 12}
    assert "replaces ./config/app.conf in volume shop_config" in risk.message
    assert accepted.copy_of("app.conf") in risk.message
    for app.folder in (contested("edited"), {"./config": Local("edited")}):
        assert not (await app.deploy(CONFIG, confirmed=())).changed
    app.folder = {"./config": Local("later")}
    await app.deploy(CONFIG, confirmed=())
    assert not Images.of(app.mounts("web")["/etc/app"]).replaces


@simulated
async def test_skipped_edit_stops_an_unchanged_deploy_unless_it_predates_the_upgrade(
    shop: AppCluster,
) -> None:
    app = await written(shop)
    app.folder = contested("tracked")
    assert not (await app.deploy(CONFIG, confirmed=())).changed
    assert "warning: ./config/app.conf: not sent" in shop.notices
    app.write_to("shop_config", sent=SentFiles(), has_skipped_edits=True)
    assert [risk.kind for risk in (await app.plan(CONFIG)).risks] == ["file-replaced"]
    assert (await app.deploy(CONFIG, confirmed=("file-replaced",))).changed


@simulated
async def test_invalid_key_of_an_edit_is_refused(shop: AppCluster) -> None:
    app = await written(shop)
    app.folder = contested("edited", key="../x")
    with pytest.raises(InvalidArgument, match="invalid list of files"):
        await app.plan(CONFIG)
