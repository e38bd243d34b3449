"""Which catalog changes affect a service."""

from unittest.mock import Mock

import pytest

from agent.images.image import Origin
from agent.images.on_disk.catalog import Catalog, ImageRecord
from agent.images.on_disk.name_guard import NameGuard
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.access.image_names import NameChanges
from shoal.model.container import Mount
from shoal.model.errors import Unavailable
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
    guard.connect(Mock(admit_names=admit))
    for role in ("admin", "deployer"):
        with acting_as(Caller(kind=CallerKind.PERSON, name="ci", role=role)):
            await guard.checked(catalog("new", after))
    assert found == ["tool:latest"] * matters


ADMIN = Caller(kind=CallerKind.PERSON, name="root", role="admin")
LIMITED = Caller(kind=CallerKind.PERSON, name="ci", role="deployer of shop")
CHECKS = {
    "change": (LIMITED, lambda guard: guard.checked(catalog("new", Origin.LOCAL))),
    "push": (LIMITED, lambda guard: guard.check_push(NAME)),
    "upload": (LIMITED, lambda guard: guard.record_upload(NAME)),
    "access": (LIMITED, lambda guard: guard.check_access(NAME, "")),
    "use": (ADMIN, lambda guard: guard.check_use(NAME, "it is privileged")),
    "login": (LIMITED, lambda guard: guard.source_login(NAME)),
}


@pytest.mark.parametrize("name", CHECKS)
async def test_check_refuses_until_the_guard_is_connected(name: str) -> None:
    caller, check = CHECKS[name]
    guard = NameGuard(lambda: catalog("sha256:" + "b" * 64, Origin.LOCAL))
    with acting_as(caller), pytest.raises(Unavailable, match="cannot check"):
        await check(guard)
