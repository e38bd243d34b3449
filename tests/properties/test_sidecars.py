"""After any sequence of events, each sidecar joins a running task of its owner."""

from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from manager.apps.services.service_specs import with_force_update
from manager.state.sidecars import joined_tasks
from shoal.model.spec.service import UpdateConfig
from shoal.model.spec.task import Placement
from tests.builders import make_service, make_spec
from tests.properties.test_convergence import PROFILE, Story, actions, updates
from tests.properties.world import World

new_clients = st.tuples(st.sampled_from(["client", "both"]), st.integers(1, 3))
placements = st.sampled_from([None, Placement(constraints=("node.labels.disk==ssd",))])


def force_update(world: World, name: str) -> None:
    service = world.tables.service_named(name)
    assert service is not None
    spec = with_force_update(service.spec, service.spec_version)
    version = service.spec_version + 1
    world.put(replace(service, spec=spec, spec_version=version, update_status=None))


@pytest.mark.slow
@settings(PROFILE, max_examples=40)
@given(
    configs=st.tuples(updates, updates, updates),
    placement=placements,
    script=st.lists(st.tuples(actions | new_clients, st.integers(0, 4)), max_size=12),
)
def test_sidecars_converge_with_their_owners(
    configs: tuple[UpdateConfig, UpdateConfig, UpdateConfig],
    placement: Placement | None,
    script: Sequence[tuple[tuple[str, int], int]],
) -> None:
    story = Story(make_spec(name="vpn", replicas=2, update=configs[0]))
    world = story.world
    for name, owner, config in (("client", "vpn", configs[1]), ("probe", "client", configs[2])):
        labels = {"shoal.run.network": f"service:{owner}"}
        spec = make_spec(name=name, replicas=2, update=config, labels=labels)
        template = replace(spec.task_template, placement=placement)
        world.put(make_service(name, replace(spec, task_template=template)))
    story.go_on(8)
    for (what, how), rounds in script:
        world.wait(0.01)
        if what != "client":
            story.happen("image" if what == "both" else what, max(how, 1))
        if what in ("client", "both"):
            force_update(world, "client")
        story.go_on(rounds)
    story.heal()
    world.settle()
    replicated = story.service.spec.mode.replicated
    assert replicated is not None
    assert len(world.running("s1")) == replicated.replicas, world.story()
    for name, owner in (("client", "s1"), ("probe", "client")):
        tasks = world.running(name)
        assert len(tasks) == 2, world.story()
        for task in tasks:
            (joined,) = joined_tasks(world.tables, task).values()
            assert joined in world.running(owner), world.story()
