"""What a deploy writes, in which order, and what it leaves unchanged."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.cluster_objects.credentials import registry_auth_of
from shoal.model.errors import InvalidArgument, ResourceExhausted
from shoal.model.formats.registry_auth import RegistryAuth, encode_auth
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.rollouts import AppRollout, RolloutCheck, RunningCommands
from shoal.model.spec.secrets_and_configs import PayloadSpec
from tests.builders import make_spec
from tests.unit.manager.apps.app_cluster import AppCluster, after, project, simulated

PORT = {"ports": [{"target": 80, "published": "8080"}]}


@simulated
async def test_repeated_deploy_writes_only_its_rollout(shop: AppCluster) -> None:
    document = project(
        web=after("web", "migrate", "completed_successfully") | PORT, migrate="job"
    )
    first = await shop.deploy(document)
    assert (first.succeeded, first.changed) == (True, True)
    assert [
        (service.name, service.state, service.ports) for service in first.status.services
    ] == [
        ("migrate", "completed", ()),
        ("web", "running", ("10.0.0.1:8080/tcp",)),
    ]
    revision = shop.memory.revision
    written = set[type]()
    shop.memory.listen(lambda events: written.update(type(event.after) for event in events))
    again = await shop.deploy(document)
    assert (again.succeeded, again.changed) == (True, False)
    assert again.summary == "No changes: shop is at version 1"
    assert (written, shop.memory.revision) == (
        {RunningCommands, AppRollout, RolloutCheck},
        revision + 2,
    )


@simulated
async def test_all_validation_errors_are_reported_before_any_write(shop: AppCluster) -> None:
    await shop.manager.operations.services.create(make_spec(name="shop_taken"))
    await asyncio.sleep(5)
    revision = shop.memory.revision
    document = project(
        a={"image": "a", **PORT},
        b={"image": "b", **PORT},
        c={"image": "c", "secrets": [{"source": "key"}]},
        taken="d",
    )
    with pytest.raises(InvalidArgument) as refused:
        await shop.deploy(document | {"secrets": {"key": {"external": True}}})
    b, c, taken = str(refused.value).splitlines()
    assert b.startswith("service b: port '8080' is already in use by service 'shop_a'")
    assert c.startswith("service c: the cluster has no secret key")
    assert "belongs to no app" in taken
    assert shop.memory.revision == revision


@simulated
async def test_deploy_rejects_changes_to_foreign_or_immutable_objects(shop: AppCluster) -> None:
    await shop.manager.operations.payloads.create_secret(
        PayloadSpec(name="shop_key", data=b"a")
    )
    document = project(web={"image": "web", "secrets": [{"source": "key"}]})
    with pytest.raises(InvalidArgument, match="does not belong to this app"):
        await shop.deploy(document | {"secrets": {"key": {"content": "b"}}})
    document["secrets"] = {"key": {"content": "a"}}
    assert (await shop.deploy(document)).succeeded
    with pytest.raises(InvalidArgument, match=r"other settings \(internal\)"):
        await shop.deploy(document | {"networks": {"default": {"internal": True}}})
    assert (
        await shop.deploy(document | {"networks": {"default": {"labels": {"a": "b"}}}})
    ).changed
    assert any("a" in network.spec.labels for network in shop.memory.networks())


@simulated
async def test_deploy_waits_for_each_depends_on_condition(shop: AppCluster) -> None:
    data = {"type": "volume", "source": "data", "target": "/data"}
    document = project(
        db="slow",
        cache=after("cache", "db", "started"),
        migrate=after("job", "db") | {"volumes": [data]},  # so it runs only once
        web=after("web", "migrate", "completed_successfully"),
    ) | {"volumes": {"data": {}}}
    assert (await shop.deploy(document)).succeeded
    began = shop.service("db").created_at
    created = [shop.service(name).created_at - began for name in ("cache", "migrate", "web")]
    assert [delay.seconds for delay in created] == [0, 30, 40]
    document["services"]["db"]["image"] = "slow:2"
    document["services"]["web"]["image"] = "web:2"
    began = shop.manager.clock.now()
    await shop.deploy(document)
    update = shop.service("web").update_status
    assert update is not None
    assert (update.started_at - began).seconds == 30, "also through the unchanged job"


@simulated
async def test_deploy_updates_selected_services_and_removes_orphans(shop: AppCluster) -> None:
    await shop.deploy(
        project(db="db", web=after("web", "db"), mail="mail", old="old", off="off")
    )
    document = project(db="db:2", web=after("web:2", "db"), mail="mail:2")
    await shop.deploy(document, services=("web",), no_deps=True, inactive_services=("off",))
    assert "not in the project: shop_old;" in shop.notices
    assert sorted(shop.images().values()) == ["db", "mail", "off", "old", "web:2"]
    await shop.deploy(
        document, services=("web",), inactive_services=("off",), remove_orphans=True
    )
    assert sorted(shop.images().values()) == ["db:2", "mail", "off", "web:2"]
    with pytest.raises(InvalidArgument, match="no such service: wep"):
        await shop.deploy(document, services=("wep",))


@simulated
async def test_published_port_can_move_to_a_service_deployed_earlier(shop: AppCluster) -> None:
    await shop.deploy(project(a="a", b={"image": "b", **PORT}))
    assert (
        await shop.deploy(project(a={"image": "a", **PORT}, b=after("b", "c"), c="slow"))
    ).succeeded
    assert shop.service("a").endpoint.ports[0].published_port == 8080


@simulated
async def test_omitted_replicas_are_kept_and_mode_change_recreates(shop: AppCluster) -> None:
    await shop.deploy(project(web={"image": "web", "deploy": {"replicas": 2}}))
    before = shop.running("web")
    assert not (await shop.deploy(project(web="web"))).changed
    await shop.deploy(project(web="web"), force_recreate=True)
    assert len(shop.running("web") - before) == 2
    assert (
        await shop.deploy(project(web={"image": "web", "deploy": {"mode": "global"}}))
    ).succeeded
    assert len(shop.running("web")) == 3
    assert list(shop.versions()) == [1, 2, 3]


@simulated
async def test_repeated_request_finishes_interrupted_deploy(shop: AppCluster) -> None:
    web = after("web", "db", restart=True)
    await shop.deploy(project(db="db", web=web))
    for number, seconds in enumerate((0.0, 0.01, 10.0, 30.5, 34.0), start=2):
        before, document = shop.running("web"), project(db=f"slow:{number}", web=web)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(seconds):
                await shop.deploy(document)
        verdict = await shop.deploy(document)
        assert verdict.summary == f"Deployed shop version {number}"
        assert shop.running("web").isdisjoint(before)
        assert shop.service("web").spec.task_template.force_update == number - 1
    assert set(shop.versions().values()) == {"deployed"}


@simulated
async def test_identical_concurrent_deploys_create_one_version(shop: AppCluster) -> None:
    document = project(db="slow", web=after("web", "db") | {"secrets": [{"source": "key"}]})
    document["secrets"] = {"key": {"content": "a"}}
    async with asyncio.TaskGroup() as group:
        deploys = [group.create_task(shop.deploy(document)) for _ in range(3)]
    assert all(deploy.result().succeeded for deploy in deploys)
    assert shop.versions() == {1: "deployed"}
    assert len(list(shop.memory.secrets())) == 1


@simulated
async def test_newer_deploy_supersedes_running_deploy(shop: AppCluster) -> None:
    async with asyncio.TaskGroup() as group:
        older = group.create_task(shop.deploy(project(db="slow", web=after("web:1", "db"))))
        await asyncio.sleep(5)
        assert (await shop.deploy(project(db="slow", web="web:2"))).succeeded
    assert not older.result().succeeded
    assert "superseded by version 2 (shoal deploy)" in older.result().summary
    assert shop.images()["web"] == "web:2"
    assert shop.versions() == {1: "superseded", 2: "deployed"}


@simulated
async def test_large_configs_respect_quota_and_span_transactions(shop: AppCluster) -> None:
    names = [f"c{number}" for number in range(12)]
    document = project(web={"image": "web", "configs": [{"source": name} for name in names]})
    document["configs"] = {name: {"content": "x" * 400_000} for name in names}
    shop.manager.etcd.files.quota = 4 << 20
    with pytest.raises(ResourceExhausted, match="no room for config"):
        await shop.deploy(document)
    assert not list(shop.memory.configs())
    shop.manager.etcd.files.quota = 64 << 20
    assert (await shop.deploy(document)).succeeded
    assert len(list(shop.memory.configs())) == 12


@simulated
async def test_pull_policy_decides_fallback_when_registry_is_down(shop: AppCluster) -> None:
    document = project(a="a", b={"image": "b", "pull_policy": "missing"})
    await shop.deploy(document)
    a, b, shop.release = shop.running("a"), shop.running("b"), 2
    await shop.deploy(document)
    assert (shop.running("a") == a, shop.running("b") == b) == (False, True)
    shop.release = None
    assert not (await shop.deploy(document)).changed
    assert "service a uses the cluster's copy of a:latest" in shop.notices
    for refused in (project(a="a:2"), project(a={"image": "a", "pull_policy": "always"})):
        with pytest.raises(InvalidArgument, match=r"service a: image a.*connection refused"):
            await shop.deploy(refused)


@simulated
async def test_credentials_go_only_to_their_registry_and_are_renewed(shop: AppCluster) -> None:
    for password in ("old", "new"):
        auth = RegistryAuth(username="u", password=password)
        await shop.deploy(project(a="r.example/a", b="b"), credentials={"r.example": auth})
        stored = [registry_auth_of(shop.manager.sealer, shop.service(name)) for name in "ab"]
        assert stored == shop.registry_headers[-2:] == [encode_auth(auth), ""]
    assert list(shop.versions()) == [1]


@simulated
async def test_start_first_with_a_volume_gets_a_notice(shop: AppCluster) -> None:
    db = {
        "image": "db",
        "volumes": [{"type": "volume", "source": "data", "target": "/data"}],
        "deploy": {"update_config": {"order": "start-first"}},
    }
    await shop.deploy(project(db=db) | {"volumes": {"data": {}}})
    assert sum("start-first" in line for line in shop.notices.splitlines()) == 1


@simulated
async def test_reordering_mounts_replaces_no_task(shop: AppCluster) -> None:
    mounts = [{"type": "bind", "source": path, "target": path} for path in ("/usr", "/lib")]
    await shop.deploy(project(web={"image": "web", "volumes": mounts}))
    before = shop.running("web")
    assert (await shop.deploy(project(web={"image": "web", "volumes": mounts[::-1]}))).succeeded
    assert shop.running("web") == before


@simulated
async def test_domain_conflict_error_names_the_service_once(shop: AppCluster) -> None:
    other = replace(make_spec(name="other"), labels={DOMAIN_LABEL: "a.test:80"})
    await shop.manager.operations.services.create(other)
    with pytest.raises(InvalidArgument, match=r"^service web: domain a\.test belongs to"):
        await shop.deploy(project(web={"image": "web", "x-shoal-domain": "a.test:80"}))


@simulated
async def test_replicas_with_a_volume_run_on_one_node(shop: AppCluster) -> None:
    mount = {"type": "volume", "source": "uploads", "target": "/uploads"}
    web = {"image": "web", "volumes": [mount], "deploy": {"replicas": 3}}
    await shop.deploy(project(web=web) | {"volumes": {"uploads": {}}})
    tasks = shop.memory.tasks_of_service(shop.service("web").id)
    assert len(shop.running("web")) == 3
    assert len({task.node_id for task in tasks}) == 1
