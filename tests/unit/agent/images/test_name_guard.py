"""Which catalog changes affect a service."""

import pytest

from agent.images.catalog import Catalog, ImageRecord
from agent.images.image import Origin
from agent.images.name_guard import NameGuard
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.image_names import NameChanges
from shoal.model.audit import Caller, CallerKind
from shoal.model.container import Mount
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec, TaskSpec

NAME = "docker.io/library/tool:latest"
PINNED = ContainerSpec(image="tool:latest@sha256:" + "a" * 64)
MOUNTED = ContainerSpec(image="a" * 64, mounts=(Mount(type="image", source="library/tool"),))


def catalog(image: str, origin: Origin) -> Catalog:
    record = ImageRecord(id=image, manifest=image, tags=(NAME,), origins={NAME: origin})
    return Catalog({image: record})


@pytest.mark.parametrize(
    ("container", "before", "after", "matters"),
    [
        (ContainerSpec(image="tool"), Origin.REGISTRY, Origin.REGISTRY, True),
        (ContainerSpec(image="tool:2"), Origin.LOCAL, Origin.LOCAL, False),
        (MOUNTED, Origin.LOCAL, Origin.LOCAL, True),
        (PINNED, Origin.REGISTRY, Origin.REGISTRY, False),
        (PINNED, Origin.REGISTRY, Origin.LOCAL, True),
        (PINNED, Origin.LOCAL, Origin.REGISTRY, True),
    ],
)
async def test_moved_tag_is_reported_only_if_it_affects_a_service(
    container: ContainerSpec, before: Origin, after: Origin, matters: bool
) -> None:
    found: list[str] = []

    async def admit(changes: NameChanges) -> None:
        found.extend(
            changes.used_by(ServiceSpec(task_template=TaskSpec(container_spec=container)))
        )

    guard = NameGuard(lambda: catalog("old", before))
    guard.admit = admit
    for role in ("admin", "deployer"):
        with acting_as(Caller(kind=CallerKind.PERSON, name="ci", role=role)):
            await guard.checked(catalog("new", after))
    assert found == ["tool:latest"] * matters
