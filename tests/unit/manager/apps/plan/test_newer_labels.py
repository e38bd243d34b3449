"""A label that an older leader would reject is refused before the deploy's first write."""

import asyncio

import pytest

from shoal.model.capabilities import OWN_CAPABILITIES, Capability
from shoal.model.errors import InvalidArgument
from shoal.model.releases import series
from tests.unit.manager.api.manager_api import describe
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import report_abilities

IGNORE = {"shoal.volumes.ignore": "/app"}


async def run_release(shop: AppCluster, hostname: str, version: str) -> None:
    """Let one node report the capabilities of an earlier release."""
    (node,) = (node for node in shop.memory.nodes() if node.name == hostname)
    names = " ".join(c.name for c in Capability if series(c.since) <= series(version))
    plugins = [(OWN_CAPABILITIES[0], names)] if series(version) >= (0, 4) else []
    await describe(shop.manager, node.id, plugins=tuple(plugins))
    await asyncio.sleep(1)
    shop.agent_version = f"{version}.0"


def labelled(image: str, labels: dict[str, str], **deploy: str):
    return project(api=image, web={"image": image, "deploy": {"labels": labels, **deploy}})


@simulated
async def test_label_is_refused_until_the_managers_know_it(shop: AppCluster) -> None:
    await report_abilities(shop.manager, OWN_CAPABILITIES)
    await shop.deploy(labelled("old", {}))
    for label, value, before, since in (
        ("shoal.backup.test", "false", "0.3", "0.4"),
        ("shoal.volumes.check", "false", "0.4", "0.5"),
        ("shoal.volumes.unpin", "/logs", "0.4", "0.5"),
        ("shoal.volumes.ignore", "/app", "0.5", "0.6"),
    ):
        await run_release(shop, "m2", before)
        specs = [service.spec for service in shop.memory.services()]
        with pytest.raises(InvalidArgument) as refusal:
            await shop.deploy(labelled("new", {label: value}))
        assert str(refusal.value) == (
            f"service web has the label {label}, which needs Shoal {since} on all managers:"
            " upgrade m2, or remove the label"
        )
        assert [service.spec for service in shop.memory.services()] == specs
        await report_abilities(shop.manager, OWN_CAPABILITIES)
        assert (await shop.deploy(labelled("old", {label: value}))).succeeded


@simulated
async def test_older_worker_does_not_matter(shop: AppCluster) -> None:
    await report_abilities(shop.manager, OWN_CAPABILITIES)
    await run_release(shop, "w1", "0.5")
    assert (await shop.deploy(labelled("new", IGNORE))).succeeded


@simulated
async def test_stored_label_may_stay_only_in_an_update_that_keeps_it(shop: AppCluster) -> None:
    await report_abilities(shop.manager, OWN_CAPABILITIES)
    await shop.deploy(labelled("old", IGNORE))
    await run_release(shop, "m2", "0.5")
    assert (await shop.deploy(labelled("new", IGNORE))).succeeded
    changed_value = labelled("new", dict.fromkeys(IGNORE, "/"))
    for document in (changed_value, labelled("new", IGNORE, mode="global")):
        with pytest.raises(InvalidArgument, match="upgrade m2"):
            await shop.deploy(document)
    assert (await shop.deploy(labelled("new", {}))).succeeded
    with pytest.raises(InvalidArgument, match="upgrade m2"):
        await shop.rollback()
