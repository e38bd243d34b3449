"""Managers keep the images that services mount or seed volumes from."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.images.copies import ImageCopies
from manager.images.hosts import ImageHosts
from manager.store.memory import Memory
from shoal.model.access.image_names import images_of
from shoal.model.apps.files.project_binds import TRACKED_LABEL, UNTRACKED_LABEL, SeedState
from shoal.model.apps.service_images import image_names
from shoal.model.container import Mount, VolumeOptions
from shoal.model.errors import InvalidArgument
from shoal.model.ids import NodeID
from shoal.model.spec.service import Global, ServiceMode, ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import NodeRole, NodeState, TaskState
from shoal.model.validate.container import check_container
from shoal.model.volumes.locations import NodeVolumes, OutdatedCopy, VolumeReport, copy_name
from tests.builders import make_node, make_service, make_spec, make_task
from tests.unit.manager.dispatcher.image_agents import Agents, nodes_with

MOUNTED, TRACKED, DATA = DIGESTS = [f"sha256:{digit * 64}" for digit in "abc"]
CONTENT = "d" * 64
FILES = f"shoal.invalid/files:{CONTENT}"
DATA_IMAGE = f"shoal.invalid/data:{CONTENT}@{DATA}"
APPLIED = SeedState(exists=True, applied=(CONTENT,))


def spec_with(*volumes: str, tracked: str = f"{FILES}@{TRACKED}") -> ServiceSpec:
    options = VolumeOptions(labels={TRACKED_LABEL: tracked, UNTRACKED_LABEL: DATA_IMAGE})
    mounts = (
        Mount(type="image", source=f"{FILES}@{MOUNTED}", target="/conf"),
        *(Mount(type="volume", source=name, volume_options=options) for name in volumes),
    )
    spec, container = make_spec(), ContainerSpec(image="app:1", mounts=mounts)
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


def cluster(spec: ServiceSpec) -> Memory:
    """A manager, and a worker with the volume `data`."""
    view = Memory()
    view.put(make_node("m1", role=NodeRole.MANAGER))
    view.put(make_node("w1"))
    view.put(NodeVolumes(id=NodeVolumes.id_for("w1"), report=VolumeReport(local=("data",))))
    view.put(make_service(spec=spec))
    return view


async def test_mounted_and_seed_images_are_kept_and_all_but_data_copied(
    tmp_path: Path,
) -> None:
    view = cluster(spec_with("data"))
    images = {"m1": dict.fromkeys(DIGESTS, True), "w1": {}}
    async with Agents(tmp_path, images).serving() as agents:
        hosts = ImageHosts(view, agents, 7946)
        assert await hosts.needed([*DIGESTS, f"sha256:{'e' * 64}"]) == DIGESTS
        assert [hosts.services_with(digest) for digest in DIGESTS] == [["web"]] * 3
        for name in hosts.digests_of(next(iter(view.services()))).values():
            assert await ImageCopies(view, hosts, agents).keep(name)
    copies = [nodes_with(agents, digest) for digest in DIGESTS]
    assert copies == [["m1", "w1"], ["m1", "w1"], ["m1"]]


def test_invalid_image_name_in_label_is_ignored() -> None:
    assert "not@valid" not in image_names(spec_with("data", tracked="not@valid"))


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (APPLIED, [DATA]),
        (SeedState(exists=True, is_written=True), [DATA]),
        (SeedState(exists=True, applied=("e" * 64,)), []),
        (SeedState(), []),
    ],
)
async def test_data_image_is_released_once_volume_is_seeded_or_written(
    tmp_path: Path, state: SeedState, expected: list[str]
) -> None:
    async with Agents(tmp_path, {"w1": {}}).serving() as agents:
        agents.seeds["w1", "data"] = state
        hosts = ImageHosts(cluster(spec_with("data")), agents, 7946)
        assert await hosts.seeded(DIGESTS) == expected


@pytest.mark.parametrize("case", ["second volume", "global", "starting", "down", "outdated"])
async def test_data_image_stays_while_a_volume_may_need_it(tmp_path: Path, case: str) -> None:
    spec = spec_with("data", "new") if case == "second volume" else spec_with("data")
    if case == "global":
        spec = replace(spec, mode=ServiceMode(global_=Global()))
    view = cluster(spec)
    if case == "starting":
        view.put(
            make_task(service=next(iter(view.services())), state=TaskState.PREPARING, node="m1")
        )
    if case == "down":
        view.put(make_node("w1", state=NodeState.DOWN))
    if case == "outdated":
        node = NodeID("w1")
        key = OutdatedCopy.id_for(copy_name(node, "data"))
        view.put(
            OutdatedCopy(id=key, volume="data", node_id=node, hostname="w1", service="web")
        )
    async with Agents(tmp_path, {"w1": {}}).serving() as agents:
        agents.seeds["w1", "data"] = APPLIED
        assert await ImageHosts(view, agents, 7946).seeded(DIGESTS) == []


def test_deployer_image_checks_ignore_uploaded_file_images() -> None:
    assert [image.familiar for image in images_of(spec_with("data"))] == ["app:1"]


def test_mounted_image_needs_a_valid_name() -> None:
    mount = Mount(type="image", source="not@valid", target="/x")
    with pytest.raises(InvalidArgument, match="not a valid repository/tag"):
        check_container(ContainerSpec(image="app:1", mounts=(mount,)), "web", {})
