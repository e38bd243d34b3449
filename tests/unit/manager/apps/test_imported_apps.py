"""The first deploys of a stack that `shoal import` has created through the Engine API."""

import asyncio

import msgspec
import pytest

from shoal.model.defaults import is_job, job_schedule
from shoal.model.errors import InvalidArgument
from shoal.model.spec.network import VXLAN_IDS, NetworkSpec
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL, IMAGE_LABEL
from tests.unit.manager.apps.app_cluster import APP, project, simulated

LABELS = {APP_LABEL: APP}
CHOSEN = {"Subnet": "10.9.1.0/24", "Gateway": "10.9.1.1"}
PINNED = f"once:latest@sha256:{b'once'.hex():0>64}"
SEED = {"image": "once", "deploy": {"restart_policy": {"condition": "none"}}}
JOB = SEED | {"deploy": SEED["deploy"] | {"mode": "replicated-job"}}


async def import_network(cluster, *pools, **more):
    fields = {"Name": "shop_default", "Labels": LABELS, "IPAM": {"Config": pools}, **more}
    await cluster.manager.operations.networks.create(msgspec.convert(fields, NetworkSpec))


async def import_seed(cluster, *, as_job=True, image=PINNED, **more):
    """Without `as_job`, as 0.6 did: the service runs again."""
    cluster.moved["once"] = "once"
    await import_network(cluster, CHOSEN)
    template = {
        "ContainerSpec": {"Image": image, "Labels": LABELS},
        "RestartPolicy": {"Condition": "none"},
        "Networks": [{"Target": "shop_default", "Aliases": ["seed"]}],
        "Resources": {},
    }
    spec = {
        "Name": "shop_seed",
        "Labels": LABELS | {IMAGE_LABEL: "once"},
        "TaskTemplate": template,
    }
    if as_job:
        spec["Labels"]["shoal.job.schedule"] = "@update"
        spec["Mode"] = {"ReplicatedJob": {}}
    await cluster.manager.operations.services.create(msgspec.convert(spec | more, ServiceSpec))
    await asyncio.sleep(30)


def runs(cluster):
    return len(cluster.memory.tasks_of_service(cluster.service("seed").id))


def with_pools(*pools):
    return project(web="web") | {"networks": {"default": {"ipam": {"config": list(pools)}}}}


@simulated
async def test_file_need_not_name_what_the_swarm_chose_for_a_network(cluster):
    await import_network(cluster, CHOSEN, Options={"com.docker.network.enable_ipv4": "true"})
    for document in (project(web="web"), with_pools({"subnet": "10.9.1.0/24"})):
        assert (await cluster.deploy(document)).succeeded
    assert (await cluster.rollback(1)).succeeded
    for pool in ({"subnet": "10.9.2.0/24"}, {"subnet": "10.9.1.0/24", "gateway": "10.9.1.9"}):
        with pytest.raises(InvalidArgument, match="exists with other settings"):
            await cluster.deploy(with_pools(pool))


@simulated
async def test_subnet_that_an_earlier_file_chose_cannot_be_dropped(cluster):
    await cluster.deploy(with_pools({"subnet": "10.9.1.0/24"}))
    with pytest.raises(InvalidArgument, match="exists with other settings"):
        await cluster.deploy(project(web="web"))


@simulated
async def test_deploys_leave_an_ended_service_or_job_until_one_names_it(cluster):
    await import_seed(cluster)
    web = {
        "image": "web",
        "depends_on": {"seed": {"condition": "service_completed_successfully"}},
    }
    for document in (project(seed=SEED), project(seed=JOB), project(seed=JOB, web=web)):
        assert (await cluster.deploy(document)).succeeded
        assert "seed had ended in the Swarm and is unchanged" in cluster.notices
        assert runs(cluster) == 0
    assert (await cluster.deploy(project(seed=SEED), services=("seed",))).succeeded
    assert (runs(cluster), is_job(cluster.service("seed").spec)) == (1, False)


@simulated
async def test_changed_job_runs_and_the_deploy_says_why(cluster):
    await import_seed(cluster)
    assert (await cluster.deploy(project(seed=JOB | {"environment": {"A": "b"}}))).succeeded
    assert "runs again, because this changes its environment" in cluster.notices
    assert (runs(cluster), job_schedule(cluster.service("seed").spec)) == (1, "")


@simulated
async def test_deploy_does_not_repeat_a_seed_that_an_earlier_release_imported(cluster):
    await import_seed(cluster, as_job=False)
    for _ in range(2):
        assert (await cluster.deploy(project(seed=SEED))).succeeded
        assert "a deploy repeats no unchanged job: seed" in cluster.notices
        assert runs(cluster) == 1


@simulated
async def test_rollback_and_replaced_dependency_leave_an_ended_service(cluster):
    await import_seed(cluster)
    seed = SEED | {"depends_on": {"db": {"condition": "service_started"}}}
    for image in ("db", "newer-db"):
        assert (await cluster.deploy(project(db=image, seed=seed))).succeeded
    assert (await cluster.rollback()).succeeded
    assert runs(cluster) == 0


@pytest.mark.parametrize("changed", [{VXLAN_IDS: "5001"}, {}])
def test_changed_option_of_a_network_is_not_taken_for_a_choice_of_the_swarm(changed):
    def with_options(options):
        return project(web="web") | {"networks": {"default": {"driver_opts": options}}}

    @simulated
    async def run(cluster):
        await cluster.deploy(with_options({VXLAN_IDS: "5000"}))
        with pytest.raises(InvalidArgument, match="exists with other settings"):
            await cluster.deploy(with_options(changed))

    run()


@simulated
async def test_migration_runs_with_a_new_image(cluster):
    await import_seed(cluster)
    cluster.moved["once"] = "job"
    assert (await cluster.deploy(project(seed=JOB))).succeeded
    assert "runs again, because this changes its image" in cluster.notices
    assert runs(cluster) == 1


@simulated
async def test_migration_of_docker_stack_deploy_runs_if_its_image_has_no_digest(cluster):
    await import_seed(cluster, as_job=False, image="once:latest")
    assert (await cluster.deploy(project(seed=SEED))).succeeded
    assert runs(cluster) == 2


@simulated
async def test_job_whose_image_the_import_did_not_find_waits_unless_it_is_built(cluster):
    await import_seed(cluster, image="once:latest")
    assert (await cluster.deploy(project(seed=JOB))).succeeded
    assert "Shoal cannot tell whether its image has changed" in cluster.notices
    assert runs(cluster) == 0
    built = project(seed=JOB | {"build": {"context": "."}})
    assert (await cluster.deploy(built, images={"seed": "once"})).succeeded
    assert runs(cluster) == 1
