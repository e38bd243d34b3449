"""`shoal env copy`, and what other commands say about apps that are not deployed."""

import pytest

from manager.apps.api_views.other_apps import apps_with_only_settings, other_folders
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.apps.settings import SecretsChange, VariablesChange
from shoal.model.errors import InvalidArgument, NotFound, PermissionDenied
from tests.integration.compose.settings_app import ORIGIN, SettingsApp, with_app
from tests.integration.compose.test_stored_secrets import DEPLOYER
from tests.integration.compose.test_variable_uses import UNLIMITED
from tests.integration.compose.test_withheld_variables import (
    SHOP,
    UNPRIVILEGED,
    WEB,
    deployed,
    nodes_without_volumes_or_images,  # noqa: F401 - a fixture
)
from tests.unit.manager.apps.plan.test_risks import database

COPY = VariablesChange(copy_from="shop", no_deploy=True)


@pytest.mark.parametrize("compose", [SHOP, UNPRIVILEGED], ids=["withheld", "fills a secret"])
def test_copy_lists_names_and_leaves_out_secrets_and_own_values(compose: str) -> None:
    async def test(shop: SettingsApp) -> None:
        await deployed(shop, compose)
        await shop.set(LOG="hush-log", URL="hush-production")
        await shop.set_secret(key=b"hush")
        staging = SettingsApp(shop.cluster, "shop-staging")
        await staging.set(URL="own")
        assert not staging.notices
        await staging.change(COPY)
        values = {name: one.value for name, one in (await staging.listed()).items()}
        assert values == {"LOG": "hush-log", "URL": "own"}
        for words in (
            "from shop: LOG",
            "own value: URL",
            "secret: VPN",
            "for: key",
            "production",
        ):
            assert words in staging.notices
        assert "hush" not in staging.notices

    with_app(test)()


@with_app
async def test_variable_stays_withheld_after_its_service_is_gone(shop: SettingsApp) -> None:
    await deployed(shop)
    await shop.deploy(WEB, remove_orphans=True)
    staging = SettingsApp(shop.cluster, "staging")
    await staging.change(COPY)
    assert not await staging.listed()


@with_app
async def test_copy_into_a_running_app_deploys_nothing(shop: SettingsApp) -> None:
    await shop.deploy(WEB)
    await SettingsApp(shop.cluster, "blog").set(LOG="debug")
    await shop.change(VariablesChange(copy_from="blog", no_deploy=True))
    assert shop.env("web") == {"LOG": "info"}
    assert (await shop.listed())["LOG"].pending == ("web",)
    with pytest.raises(InvalidArgument, match="NoDeploy"):
        await shop.change(VariablesChange(copy_from="blog"))


@with_app
async def test_copy_needs_rights_to_the_source_and_raises_no_rights(shop: SettingsApp) -> None:
    with acting_as(DEPLOYER):
        await shop.set(MODE="sh")
    staging = SettingsApp(shop.cluster, "staging")
    limited = Caller(kind=CallerKind.PERSON, name="ann", role="deployer of staging")
    with acting_as(limited), pytest.raises(PermissionDenied, match="both apps"):
        await staging.change(COPY)
    await staging.change(COPY)
    copied = (await staging.listed())["MODE"]
    assert (copied.by_admin, copied.updated_by) == (False, "ci")
    with pytest.raises(NotFound, match="no stored variables"):
        await staging.change(VariablesChange(copy_from="other", no_deploy=True))


@with_app
async def test_mistyped_app_gets_a_hint_and_is_listed_until_it_is_empty(shop: SettingsApp):
    await shop.deploy(WEB)
    typo, sealer = SettingsApp(shop.cluster, "shpo"), shop.operations.sealer
    await typo.set(LOG="debug")
    assert "did you mean shop?" in typo.notices
    await typo.set_secret(key=b"x")
    assert apps_with_only_settings(shop.cluster.memory, sealer) == ["shpo"]
    for change in (VariablesChange(unset=("LOG",)), SecretsChange(remove=("key",))):
        assert (await typo.change(change)).summary.startswith("Removed from shpo")
    assert apps_with_only_settings(shop.cluster.memory, sealer) == []


@with_app
async def test_copy_does_not_suggest_its_source_as_the_target(shop: SettingsApp) -> None:
    await shop.set(LOG="debug")
    await shop.deploy(WEB)
    second = SettingsApp(shop.cluster, "shop2")
    await second.change(COPY)
    assert "did you mean" not in second.notices


@with_app
async def test_deployer_s_copy_does_not_reach_a_privileged_service(shop: SettingsApp) -> None:
    await deployed(shop)
    await SettingsApp(shop.cluster, "blog").set("vpn", LD_PRELOAD="/x")
    with acting_as(UNLIMITED), pytest.raises(PermissionDenied, match="reaches service vpn"):
        await shop.change(VariablesChange(copy_from="blog", no_deploy=True))


@with_app
async def test_limited_user_gets_no_folder_of_another_app(shop: SettingsApp) -> None:
    await shop.deploy(WEB)
    view, sealer = shop.cluster.memory, shop.cluster.manager.operations.sealer
    assert [one.origin for one in other_folders(view, sealer, "staging")] == [ORIGIN]
    with acting_as(Caller(kind=CallerKind.PERSON, name="ann", role="deployer of staging")):
        assert other_folders(view, sealer, "staging") == []


@with_app
async def test_warning_for_a_new_app_does_not_advise_a_second_copy(shop: SettingsApp) -> None:
    await shop.cluster.deploy(database(), "old", origin=ORIGIN)
    await SettingsApp(shop.cluster, "old").set(LOG="debug")
    await shop.change(VariablesChange(copy_from="old", no_deploy=True))
    (risk,) = await shop.cluster.risks(database(), origin=ORIGIN)
    assert "variables" not in risk
