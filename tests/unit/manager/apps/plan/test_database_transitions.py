"""Plans whose database image converts the files, or sorts text differently."""

import pytest
from msgspec.structs import replace

from manager.apps.commands.deployer import Deployer
from manager.apps.intents.kinds import DataSwap
from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from manager.automation.scheduled_updates import controller
from shoal.model.api.apps.deploys import DeployRequest, RollbackRequest
from shoal.model.defaults import image_of
from shoal.model.programs.image_launch import ImageLaunch
from tests.unit.manager.apps.app_cluster import APP, simulated
from tests.unit.manager.apps.database_nodes import DATA, official
from tests.unit.manager.apps.plan.test_database_versions import db, running
from tests.unit.manager.apps.test_scheduled_updates import WEB, alert, run_schedule
from tests.unit.manager.apps.test_updates import update

MYSQL = "/var/lib/mysql"
WAY_BACK = "`shoal rollback shop --with-data`"
SYSTEMS = {
    "pg:alpine": official(16, "PG_VERSION=16.9", "PG_SHA256=07c0"),
    "pg:early-bookworm": official(16, "PG_VERSION=16.4-1.pgdg120+1"),
    "pg:bookworm": official(16, "PG_VERSION=16.10-1.pgdg12+1"),
    "pg:trixie": official(16, "PG_VERSION=16.10-1.pgdg13+1"),
}


def mariadb(version):
    env = (f"MARIADB_VERSION=1:{version}+maria~ubu2404",)
    return ImageLaunch(env=env, entrypoint=("docker-entrypoint.sh",), cmd=("mariadbd",))


async def said(shop, document, **options) -> str:
    deployer = Deployer(shop.manager.operations, shop.manager.clock, shop.answer)
    intent = await deployer.project(APP, DeployRequest(document=document, **options))
    plan = await deployer.dry_run(intent)
    assert not plan.risks
    return "\n".join((*plan.warnings, *plan.notices))


@simulated
async def test_new_series_of_mariadb_is_risky_unless_the_image_upgrades_it(shop):
    shop.databases.images |= {f"db:{v}": mariadb(v) for v in ("11.4.2", "11.4.9", "11.8.2")}
    await shop.deploy(db("db:11.4.2", MYSQL))
    assert "MariaDB" not in await said(shop, db("db:11.4.9", MYSQL))
    on = {"environment": {"MARIADB_AUTO_UPGRADE": "1"}}
    off = ({"environment": {"MARIADB_AUTO_UPGRADE": value}} for value in ("", "0"))
    for settings in ({}, *off, on | {"entrypoint": ["mariadbd"]}):
        (risk,) = await shop.risks(db("db:11.8.2", MYSQL, **settings))
        assert "MARIADB_AUTO_UPGRADE=1" in risk
    assert WAY_BACK in await said(shop, db("db:11.8.2", MYSQL, **on))


@simulated
async def test_new_series_of_mysql_and_mongodb_is_risky(shop):
    for at, old, patch, newer, advice in (
        (MYSQL, "mysql:8.0.34", "mysql:8.0.40", "mysql:8.1", WAY_BACK),
        (MYSQL, "mysql:8.4", "mysql:8.4.3", "mysql:9", "skip no LTS series"),
        ("/data/db", "mongo:7.0", "mongo:7.0.9", "mongo:8", "featureCompatibilityVersion"),
    ):
        await shop.deploy(db(old, at))
        assert not await shop.risks(db(patch, at))
        (risk,) = await shop.risks(db(newer, at))
        assert advice in risk
        assert advice in await said(shop, db(newer, at), skip_data_check=True)
        assert advice not in " ".join(await shop.risks(db(newer, at, "other")))


@simulated
async def test_rollback_with_data_is_the_way_back_only_for_a_volume(shop):
    def both(image):
        document = db(image, MYSQL)
        document["services"] |= db(image, MYSQL, "/srv/db", "bound")["services"]
        return document

    async def risks(intent):
        found = (await deployer.dry_run(intent)).risks
        return {r.service: WAY_BACK in r.message for r in found if r.kind == "database-version"}

    await shop.deploy(both("mysql:8.0"))
    assert [WAY_BACK in risk for risk in sorted(await shop.risks(both("mysql:8.4")))] == [0, 1]
    await shop.deploy(both("mysql:8.4"))
    deployer = Deployer(shop.manager.operations, shop.manager.clock, shop.answer)
    intent = await deployer.version(APP, RollbackRequest())
    assert await risks(intent) == {"db": True, "bound": False}
    bound = ("shop_db", "shop_bound")
    swap = DataSwap(
        job="j", bound=bound, retry="", change=lambda _: (), restored=("shop_data",)
    )
    assert await risks(replace(intent, swap=swap)) == {"bound": False}


@simulated
async def test_postgres_between_alpine_and_debian_is_risky(shop):
    shop.databases.images |= SYSTEMS
    for old, new in (("pg:alpine", "pg:trixie"), ("pg:trixie", "pg:alpine")):
        await running(shop, db(old))
        for upgrade_data in (False, True):
            (risk,) = await shop.risks(db(new), upgrade_data=upgrade_data)
            assert "reindexdb --all" in risk
        assert "reindexdb" not in " ".join(await shop.risks(db(new, source="other")))
        assert not await shop.risks(db(16))


@simulated
async def test_postgres_on_another_debian_is_risky(shop):
    shop.databases.images |= SYSTEMS
    await running(shop, db("pg:early-bookworm"))
    assert "reindexdb" not in await said(shop, db("pg:bookworm"))
    with pytest.raises(UnconfirmedRisks, match="from Debian 12 to Debian 13") as stop:
        await shop.deploy(db("pg:trixie"), confirmed=())
    (risk,) = stop.value.risks
    assert risk.kind == "database-version"
    assert "a tag that ends in -bookworm" in risk.message
    assert "`shoal exec shop/db sh -c" in risk.message
    assert shop.images() == {"db": "pg:early-bookworm"}


@simulated
async def test_renamed_database_is_compared_with_the_server_that_had_its_files(shop):
    shop.databases.images |= SYSTEMS
    for at, old, new, advice in (
        (DATA, "pg:bookworm", "pg:trixie", "from Debian 12 to Debian 13"),
        (MYSQL, "mysql:8.0", "mysql:8.4", "skip no LTS series"),
    ):
        await running(shop, db(old, at))
        (risk,) = await shop.risks(db(new, at, key="renamed"), remove_orphans=True)
        assert advice in risk
        assert not await shop.risks(db(old, at, key="renamed"), remove_orphans=True)
        elsewhere = await shop.risks(db(new, at, "other", "renamed"), remove_orphans=True)
        assert advice not in " ".join(elsewhere)


@simulated
async def test_renamed_database_is_not_compared_with_a_removed_helper(shop):
    shop.databases.images |= SYSTEMS
    document = db("pg:bookworm")
    for helper in ("archive", "tools"):
        document["services"] |= db("busybox", "/files", key=helper)["services"]
    await running(shop, document)
    risks = await shop.risks(db("pg:trixie", key="renamed"), remove_orphans=True)
    assert "from Debian 12 to Debian 13" in " ".join(risks)


@simulated
async def test_postgres_image_that_cannot_be_read_is_risky_unless_its_tag_tells(shop):
    shop.databases.images |= SYSTEMS
    await running(shop, db("pg:bookworm"))
    for image in ("postgres:16.11", "own:2"):
        (risk,) = await shop.risks(db(image))
        assert "could not read the new image" in risk
    assert not await shop.risks(db("postgres:16.11-bookworm"))
    (risk,) = await shop.risks(db("postgres:16.11-trixie"))
    assert "from Debian 12 to Debian 13" in risk
    del shop.databases.images["pg:bookworm"]
    (risk,) = await shop.risks(db("pg:trixie"))
    assert "could not read the running image" in risk


@simulated
async def test_other_database_image_that_cannot_be_read_is_risky_unless_its_tag_tells(shop):
    shop.databases.images["own:1"] = mariadb("11.4.2")
    await shop.deploy(db("own:1", MYSQL))
    for image in ("own:2", "mariadb:latest", "mariadb:11"):
        (risk,) = await shop.risks(db(image, MYSQL))
        assert "could not read the new image" in risk
    assert not await shop.risks(db("mariadb:11.4", MYSQL))
    assert not await shop.risks(db("own:1", MYSQL, command=["--verbose"]))


@simulated
async def test_upgrade_data_says_that_pgautoupgrade_converts_in_place(shop):
    shop.databases.images |= {f"auto:{n}": official(n, f"PGTARGET={n}") for n in (16, 17)}
    await running(shop)
    for files in ({"": "16"}, None):
        shop.databases.files["shop_data"] = files
        text = await said(shop, db("auto:17"), upgrade_data=True)
        assert "from PostgreSQL 16 to 17 in place" in text
        assert "no data is upgraded" not in text
        assert "no data is upgraded" in await said(shop, db("auto:16"), upgrade_data=True)


@simulated
async def test_schedule_skips_a_moved_tag_that_needs_a_further_step(shop):
    for tag, at, old, new, advice in (
        ("mariadb:lts", MYSQL, mariadb("11.4.2"), mariadb("11.8.2"), "MARIADB_AUTO_UPGRADE"),
        ("postgres:16", DATA, SYSTEMS["pg:bookworm"], SYSTEMS["pg:trixie"], "reindexdb"),
    ):
        await shop.deploy(db(tag, at, deploy=WEB["deploy"]))
        pinned = image_of(shop.service("db").spec)
        shop.databases.images |= {pinned: old, tag: new}
        shop.release += 1
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(controller, "why_no_backup", lambda *_: "")
            await run_schedule(shop, 5)
        assert advice in alert(shop)
        assert image_of(shop.service("db").spec) == pinned
        assert (await update(shop)).succeeded
        assert advice in shop.notices
