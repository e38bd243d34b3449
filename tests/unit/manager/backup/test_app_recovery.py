"""An app is restored from its definition, without its project."""

import asyncio
from unittest.mock import patch

import msgspec
import pytest
from msgspec.structs import replace

from manager.apps.history.settings import read_settings
from manager.apps.rollout.response_check import ResponseCheck
from manager.apps.volumes.bind_mounts import with_mounts
from manager.backup.definitions.definition import decoded, read_definition
from manager.cluster_objects.credentials import registry_auth_of
from manager.state.app_policies.roles import Sign, role
from manager.state.view import adopted_volumes, is_stopped
from shoal.common.compose.file_reader import FileReader
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.access.records import DeployerSidecar, PrivateRouteNames
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.settings import VariablesChange
from shoal.model.api.routes import shoal_routes
from shoal.model.api.routes.route import ADMIN
from shoal.model.api.volume_backups import RestoreState
from shoal.model.apps.domains import AddedDomain, AppDomains
from shoal.model.backups.app_definitions import AppArrival
from shoal.model.changes import Create
from shoal.model.container import Mount
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.stack_labels import APP_LABEL
from shoal.model.volumes.locations import AnonymousVolumes
from tests.builders import make_spec
from tests.integration.compose import test_withheld_variables as withheld
from tests.simulation.virtual_time import run_virtually
from tests.unit.manager.backup.backed_up_apps import HOUR, NODES, app_with
from tests.unit.manager.backup.defined_apps import (
    FILES,
    OTHER,
    SHOP,
    SOURCE,
    WEB,
    Place,
    back_up_shop,
    defined_apps,
    lose,
    with_place,
)

DEPLOYER = Caller(kind=CallerKind.PERSON, name="ci", role="deployer")


class Everything:
    def __contains__(self, _) -> bool:
        return True


@with_place
async def test_app_returns_on_another_cluster_with_all_that_it_needs(place) -> None:
    async with defined_apps(place) as old:
        await back_up_shop(old)
        before = read_definition(old.memory, old.apps.manager.sealer, "shop")
    place.hand_over()
    async with defined_apps(place) as new:
        started_with = []
        new.apps.cluster.start_fault = lambda task: started_with.append(
            dict(new.apps.disks.contents)[task.node_id, "shop_db"]
        )
        plan = await new.plan()
        assert not [*new.memory.services(), *new.memory.secrets()]
        for secret in (b"hunter2", b"t0ken", b"s3cret"):
            assert secret not in msgspec.json.encode(plan)

        assert (await new.recover()).succeeded
        assert (await new.apps.restored()).state == RestoreState.DONE
        assert set(started_with) == {"rows"}
        assert new.apps.content("shop_files") == "photos"
        assert [name.partition(":")[0] for name in new.images.loaded] == ["shop-web"]
        assert new.shop.secrets("web") == {"key": b"s3cret of the project", "token": b"t0ken"}
        after = read_definition(new.memory, new.apps.manager.sealer, "shop")
        assert replace(after, settings=before.settings) == before
        assert all(entry.by_admin for entry in after.settings.entries.values())

        assert not (await new.shop.deploy(SHOP, FILES)).changed
        assert (await new.shop.set(PASSWORD="changed")).succeeded
        assert new.shop.env("db") == {"PASSWORD": "changed"}


@with_place
async def test_removed_app_gets_the_definition_of_the_chosen_time(place) -> None:
    async with defined_apps(place) as own:
        await back_up_shop(own)
        await asyncio.sleep(2 * HOUR)
        assert (len(own.stored()), len(own.stored("images"))) == (1, 1)
        await own.shop.set(PASSWORD="later")
        own.apps.write(shop_db="later rows")
        before_backup = own.apps.now()
        await own.back_up()
        assert (len(own.stored()), len(own.stored("images"))) == (2, 1)
        await own.apps.cluster.remover.remove()

        effects = "\n".join((await own.plan(None, at=before_backup)).effects)
        assert "replaces the present variable PASSWORD" in effects
        assert (await own.recover(None, at=before_backup)).succeeded
        assert (own.shop.env("db")["PASSWORD"], own.apps.content("shop_db")) == (
            "hunter2",
            "rows",
        )
        undone = await own.apps.restore(backup=(await own.apps.restored()).undo)
        assert [volume.name for volume in undone.volumes] == ["shop_db", "shop_files"]
        assert own.apps.content("shop_db") == "later rows"


@with_place
async def test_restored_service_may_become_a_job_only_if_it_could_before(place) -> None:
    async with defined_apps(place) as old:
        await old.deploy("services: {server: {image: web}}")
        await asyncio.sleep(HOUR)
        await old.deploy("services: {server: {image: web}, young: {image: web}}")
        await old.schedule()
    place.hand_over()
    async with defined_apps(place) as new:
        assert (await new.recover()).succeeded
        services = map(new.apps.cluster.service, ("server", "young"))
        assert [role(new.memory, service).reason for service in services] == [
            Sign.LONG_RUN,
            Sign.NONE,
        ]


@with_place
async def test_what_a_deployer_wrote_stays_marked_when_an_admin_restores_it(place) -> None:
    async with defined_apps(place) as old:
        with acting_as(DEPLOYER):
            await old.shop.set(A="chosen by a deployer")
            await old.deploy(WEB)
        key = old.apps.cluster.service("web").id
        await old.apps.manager.write(
            Create(PrivateRouteNames(id=PrivateRouteNames.id_for(key), names=("auth",))),
            Create(DeployerSidecar(id=DeployerSidecar.id_for(key))),
        )
        await old.schedule()
    place.hand_over()
    async with defined_apps(place) as new:
        assert (await new.recover()).succeeded
        restored = read_definition(new.memory, new.apps.manager.sealer, "shop")
        web = restored.services["shop_web"]
        assert (web.private_names, web.is_deployers_sidecar) == (("auth",), True)
        assert restored.projects[web.project].by_deployer
        assert not restored.settings.variables["A"].by_admin


@with_place
async def test_plan_names_privileges_and_what_belongs_to_other_apps(place) -> None:
    compose = (
        "services: {web: {image: web, volumes: ['/srv/x:/host', 'v:/v:ro']}}\n"
        "volumes: {v: {name: blog_data}}"
    )
    await lose(place, compose)
    async with defined_apps(place) as new:
        await new.apps.deploy(app_with("data"), "blog")
        with pytest.raises(FailedPrecondition, match="--skip-volume blog_data"):
            await new.plan()
        effects = " ".join((await new.plan(skipped_volumes=("blog_data",))).effects)
        assert "Service web is privileged" in effects
        assert "mounts volume blog_data of service blog_data" in effects
        assert "/srv/x of shop_web is in no backup" in effects


@with_place
async def test_fresh_deploy_does_not_displace_the_definition_of_the_data(place) -> None:
    async with defined_apps(place) as own:
        await back_up_shop(own)
        own.apps.disks.failing |= {"shop_db", "shop_files"}
        await own.shop.set(PASSWORD="of no backup")
        await own.back_up()
        own.apps.disks.failing.clear()
        await own.apps.cluster.remover.remove()
        assert (await own.recover(None)).succeeded
        assert own.shop.env("db")["PASSWORD"] == "hunter2"


@with_place
async def test_pending_value_stays_pending_and_domains_and_logins_return(place) -> None:
    compose = "services: {web: {image: example.com/web, environment: {A: '${A}'}}}"
    async with defined_apps(place) as old:
        await old.shop.set(A="running")
        login = RegistryAuth(username="me", password="pw")
        await old.shop.deploy(compose, credentials={"example.com": login})
        await old.shop.set(A="pending", no_deploy=True)
        domain = AddedDomain(service="web", host="shop.example.com", port=80, by_admin=True)
        record = AppDomains(id=AppDomains.id_for("shop"), domains=(domain,))
        await old.apps.manager.write(Create(record))
        await old.schedule()
    place.hand_over()
    async with defined_apps(place) as new:
        assert (await new.recover()).succeeded
        sealer = new.apps.manager.sealer
        assert new.shop.env("web") == {"A": "running"}
        assert read_settings(new.memory, sealer, "shop").values == {"A": "pending"}
        assert new.memory.keyed(AppDomains, "shop").domains == (domain,)
        header = registry_auth_of(sealer, new.apps.cluster.service("web"))
        assert decode_auth(header).password == "pw"


async def lose_anonymous_volume(place: Place) -> None:
    async with defined_apps(place) as old:
        await old.deploy(WEB)
        service = old.apps.cluster.service("web")
        (task,) = old.memory.tasks_of_service(service.id)
        key, names = AnonymousVolumes.id_for(service.id), {"/data": "abc"}
        record = AnonymousVolumes(id=key, node_id=task.node_id, hostname="old", names=names)
        await old.apps.manager.write(Create(record))
        await old.apps.disks.put(task.node_id, "abc", "rows")
        await old.schedule()
    place.hand_over()


@with_place
async def test_anonymous_volume_is_filled_before_its_first_task(place) -> None:
    await lose_anonymous_volume(place)
    async with defined_apps(place) as new:
        started_with = []
        new.apps.cluster.start_fault = lambda _: started_with.extend(
            new.apps.disks.contents.values() or ["nothing"]
        )
        assert (await new.recover()).succeeded
        adopted = adopted_volumes(new.memory, new.apps.cluster.service("web"))
        assert new.apps.disks.contents == {(adopted.node_id, adopted.names["/data"]): "rows"}
        assert started_with == ["rows"]
        assert new.memory.keyed(AppArrival, "shop") is None


@with_place
async def test_service_waits_if_its_anonymous_volume_cannot_be_filled(place) -> None:
    await lose_anonymous_volume(place)
    async with defined_apps(place) as new:
        new.apps.disks.failing = Everything()
        assert not (await new.recover()).succeeded
        await asyncio.sleep(300)
        assert not new.apps.cluster.running("web")
        new.apps.disks.failing = set()
        assert (await new.apps.restore(source=SOURCE)).state == RestoreState.DONE
        assert new.apps.cluster.running("web")
        assert list(new.apps.disks.contents.values()) == ["rows"]


@with_place
async def test_failed_load_fails_the_deploy_and_a_second_try_finishes_it(place) -> None:
    await lose(place)
    async with defined_apps(place) as new:
        new.apps.disks.failing.add("shop_db")
        verdict = await new.recover()
        assert not verdict.succeeded
        assert "input/output error" in verdict.failures[0].message
        assert not new.apps.cluster.running("db")
        new.apps.disks.failing.clear()
        await new.apps.restore(source=SOURCE, volumes=("db",))
        assert (await new.apps.cluster.rollback(1)).succeeded
        assert new.apps.cluster.running("web")
        assert new.apps.content("shop_db") == "rows"


@with_place
async def test_deploy_is_refused_until_the_volumes_are_restored(place) -> None:
    await lose(place)
    async with defined_apps(place) as new:
        with pytest.raises(FailedPrecondition, match="shop_db is not restored"):
            await new.apps.call(new.handlers.deploy, await new.confirmed())
        assert not new.memory.services()


@with_place
async def test_restore_that_waits_for_a_deploy_is_replaced(place) -> None:
    await lose(place)
    async with defined_apps(place) as new:
        await new.apps.begin_restore(source=SOURCE)
        await new.apps.restored(when=lambda restore: restore.state == RestoreState.WAITING)
        assert (await new.recover()).succeeded
        assert new.apps.content("shop_db") == "rows"
        with pytest.raises(FailedPrecondition, match="app shop has services"):
            await new.plan()


@with_place
async def test_volume_without_a_backup_must_be_skipped_by_name(place) -> None:
    await lose(place)
    del place.repositories["shop_files"]
    async with defined_apps(place) as new:
        with pytest.raises(FailedPrecondition, match="add --skip-volume shop_files"):
            await new.plan()
        plan = await new.plan(skipped_volumes=("files",))
        assert "Volume shop_files is not restored, and starts empty." in plan.effects
        assert (await new.recover(skipped_volumes=("files",))).succeeded


@with_place
async def test_cron_jobs_of_another_cluster_stay_stopped(place) -> None:
    job = (
        "{image: job, deploy: {mode: replicated-job, labels: {shoal.job.schedule: '@hourly'}}}"
    )
    await lose(place, f"services: {{web: {{image: web}}, mail: {job}}}")
    async with defined_apps(place) as new:
        assert (await new.recover()).succeeded
        await asyncio.sleep(2 * HOUR)
        mail = new.apps.cluster.service("mail")
        assert is_stopped(new.memory, mail)
        assert not new.memory.tasks_of_service(mail.id)
        assert new.apps.cluster.running("web")


@with_place
async def test_volumes_follow_constraints_and_those_of_absent_nodes_are_dropped(place) -> None:
    def service(name: str, node: str) -> str:
        placement = f"{{placement: {{constraints: [node.hostname=={node}]}}}}"
        return f"{name}: {{image: app, volumes: ['{name}:/data'], deploy: {placement}}}"

    one, two = sorted(NODES)[:2]
    async with defined_apps(place) as old:
        services = f"{service('a', one)}, {service('b', two)}"
        compose = f"services: {{{services}}}\nvolumes: {{a: {{}}, b: {{}}}}"
        await old.deploy(compose, shop_a="A", shop_b="B")
        await old.schedule()
    place.hand_over()
    async with defined_apps(place) as new:
        saved = place.apps[OTHER].saved
        for key, (snapshot, content) in saved.items():
            saved[key] = snapshot, content.replace(f"=={one}".encode(), b"==gone")
        assert "loses its constraint node.hostname==gone" in " ".join(
            (await new.plan()).effects
        )
        assert (await new.recover()).succeeded
        assert (new.apps.content("shop_a"), new.apps.home("shop_b")) == ("A", NODES[two])


@pytest.mark.parametrize(
    ("keys", "error"),
    [
        ("ports: ['8080:80']", "8080"),
        ("x-shoal-domain: a.example.com:80", "belongs to service"),
    ],
)
def test_taken_port_or_domain_is_refused_before_any_change(keys, error) -> None:
    async def run() -> None:
        place, compose = Place(), f"services: {{web: {{image: web, {keys}}}}}"
        await lose(place, compose)
        async with defined_apps(place) as new:
            project = await new.shop.load({"compose.yaml": compose})
            await new.apps.cluster.deploy({**project.document, "name": "blog"}, "blog")
            with pytest.raises(InvalidArgument, match=error):
                await new.plan()

    run_virtually(run())


@with_place
async def test_external_secret_is_in_no_definition_and_must_exist(place) -> None:
    compose = "services: {web: {image: web, secrets: [k]}}\nsecrets: {k: {external: true}}"
    secret = PayloadSpec(name="k", data=b"of somebody else")
    async with defined_apps(place) as old:
        await old.apps.manager.operations.payloads.create_secret(secret)
        await old.deploy(compose)
        await old.schedule()
        assert decoded(old.stored()[0], "shop").secrets == ()
    place.hand_over()
    async with defined_apps(place) as new:
        with pytest.raises(InvalidArgument, match="the cluster has no secret k"):
            await new.plan()
        await new.apps.manager.operations.payloads.create_secret(secret)
        assert (await new.recover()).succeeded


@with_place
async def test_image_of_another_architecture_is_refused(place) -> None:
    async with defined_apps(place) as old:
        old.apps.cluster.platforms = [{"architecture": "s390x", "os": "linux"}]
        await old.shop.deploy(WEB)
        await old.schedule()
    place.hand_over()
    async with defined_apps(place) as new:
        with pytest.raises(
            FailedPrecondition, match="web can run on no node: its image is not"
        ):
            await new.plan()


@with_place
async def test_user_chooses_among_clusters_that_the_passphrase_opens(place) -> None:
    await lose(place, WEB)
    async with defined_apps(place) as second:
        await second.deploy(WEB.replace("shop-web", "second"))
        await second.schedule()
    place.hand_over("secondcluste")
    place.apps["lockedcluste"].is_locked = True
    async with defined_apps(place) as new:
        with pytest.raises(
            FailedPrecondition, match=f"(?s)--from-cluster {OTHER}.*secondcluste"
        ):
            await new.plan()
        assert (await new.recover(cluster="sec")).succeeded
        assert new.apps.cluster.images() == {"web": "second"}


@with_place
async def test_backups_without_a_definition_name_the_other_way(place) -> None:
    await lose(place)
    place.apps.clear()
    async with defined_apps(place) as new:
        with pytest.raises(NotFound, match=r"no definition of app shop.*without --deploy"):
            await new.plan()


@with_place
async def test_only_an_admin_restores_a_definition(place) -> None:
    routes = [
        route for name, route in vars(shoal_routes).items() if "DEFINITION_RESTORE" in name
    ]
    assert {(route.role, route.role_in_apps) for route in routes} == {(ADMIN, None)}
    await lose(place)
    async with defined_apps(place) as new:
        request = replace(await new.confirmed(), source=None)
        for handler in (new.handlers.plan, new.handlers.restore_volumes, new.handlers.deploy):
            with acting_as(DEPLOYER), pytest.raises(PermissionDenied):
                await new.apps.call(handler, request)


@with_place
async def test_docker_stack_keeps_its_spec_and_each_replica_its_volume(
    place,
) -> None:
    mount = Mount(type="volume", source="shop_data{{.Task.Slot}}", target="/data")
    spec = make_spec(name="shop_web", replicas=2, labels={APP_LABEL: "shop"})
    async with defined_apps(place) as old:
        await old.apps.manager.operations.services.create(with_mounts(spec, [mount]))
        await asyncio.sleep(10)
        for volume in ("shop_data1", "shop_data2"):
            await old.apps.disks.put(old.apps.home(volume), volume, f"in {volume}")
        await old.schedule()
        before = old.apps.cluster.service("web").spec
    place.hand_over()
    async with defined_apps(place) as new:
        assert (await new.recover()).succeeded
        assert new.apps.cluster.service("web").spec == before
        for volume in ("shop_data1", "shop_data2"):
            assert new.apps.content(volume) == f"in {volume}"


@with_place
async def test_members_of_a_cluster_are_restored_on_different_nodes(place) -> None:
    names = ("kv1", "kv2", "kv3")
    settings = "image: app, environment: {PEERS: 'kv1,kv2,kv3'}"
    services = ", ".join(f"{name}: {{{settings}, volumes: ['{name}:/data']}}" for name in names)
    async with defined_apps(place) as old:
        compose = f"services: {{{services}}}\nvolumes: {{kv1: {{}}, kv2: {{}}, kv3: {{}}}}"
        await old.deploy(compose, **{f"shop_{name}": name for name in names})
        await old.schedule()
    place.hand_over()
    async with defined_apps(place) as new:
        assert (await new.recover()).succeeded
        assert len({new.apps.home(f"shop_{name}") for name in names}) == len(names)


@with_place
async def test_variable_stays_withheld_without_its_privileged_service(place) -> None:
    async with defined_apps(place) as old:
        await withheld.deployed(old.shop)
        await withheld.deploy_without_vpn(old.shop)
        await old.schedule()
    place.hand_over()
    async with defined_apps(place) as new:
        assert (await new.recover()).succeeded
        assert await withheld.revealed(new.shop) == withheld.STAND_IN


@with_place
async def test_project_with_the_removed_domain_key_rolls_back_and_returns(place) -> None:
    def check_serves(apps, domain: str, greeting: str) -> None:
        assert apps.shop.cluster.service("web").spec.labels[DOMAIN_LABEL] == domain
        assert apps.shop.env("web") == {"GREETING": greeting}

    compose = """
services:
  web:
    image: shop-web
    environment: {GREETING: "${GREETING:-hello}"}
    x-shoal-host: DOMAIN
"""
    async with defined_apps(place) as old:
        with patch.object(FileReader, "refuse_removed_keys"):  # as a client of 0.7 loads it
            for domain in ("one.test:80", "two.test:80"):
                await old.deploy(compose.replace("DOMAIN", domain))
        assert (await old.shop.rollback(1)).succeeded
        check_serves(old, "one.test:80", "hello")
        # A change of a variable reads the stored files again.
        assert (await old.shop.set(GREETING="again")).succeeded
        check_serves(old, "one.test:80", "again")
        await old.schedule()
    place.hand_over()
    async with defined_apps(place) as new:
        # The restore turns the ingress on, and these nodes run no Traefik to probe.
        with patch.object(ResponseCheck, "run"):
            assert (await new.recover()).succeeded
            check_serves(new, "one.test:80", "again")
            change = VariablesChange(
                set={"GREETING": "restored"}, canary=CanaryOptions(skip=True)
            )
            assert (await new.shop.change(change)).succeeded
            check_serves(new, "one.test:80", "restored")
