"""What follows a failed update of a service that has its own `update_config`."""

import pytest

from manager.apps.files.drift import drift_of
from manager.apps.files.edits import converted, edited_spec
from shoal.model.compose.compose_text import compose_document
from shoal.model.defaults import has_default_update_config, update_rule
from shoal.model.states import UpdateState
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


def web(image: str, **config: str) -> dict:
    return project(web={"image": image, "deploy": {"update_config": {"delay": "1s", **config}}})


@simulated
async def test_missing_failure_action_means_rollback_and_keeps_the_order(shop: AppCluster):
    await shop.deploy(web("web"))
    assert not (await shop.deploy(web("crash"))).succeeded
    service = shop.service("web")
    assert shop.images() == {"web": "web"}
    assert service.update_status.state is UpdateState.ROLLBACK_COMPLETED
    assert update_rule(service.spec).order == "stop-first"


@simulated
async def test_written_pause_stays(shop: AppCluster):
    await shop.deploy(web("web", failure_action="pause"))
    await shop.deploy(web("crash", failure_action="pause"))
    assert shop.service("web").update_status.state is UpdateState.PAUSED


@simulated
async def test_generated_file_names_a_pause(shop: AppCluster):
    await shop.deploy(web("web", failure_action="pause"))
    written = compose_document([shop.service("web").spec])["services"]["web"]["deploy"]
    assert written["update_config"]["failure_action"] == "pause"


@simulated
async def test_stored_pause_stays_until_the_tasks_change(shop: AppCluster):
    await shop.deploy(web("web", failure_action="pause"))  # as 0.7 stored a missing action
    before = shop.service("web")
    await shop.deploy(web("web"))
    assert shop.service("web").spec_version == before.spec_version
    await shop.deploy(web("crash"))
    assert shop.images() == {"web": "web"}


@pytest.mark.parametrize("is_own", [True, False])
def test_own_start_first_is_not_taken_for_the_default(is_own: bool):
    @simulated
    async def run(shop: AppCluster):
        deploy = {"update_config": {"order": "start-first"}} if is_own else {}
        await shop.deploy(project(web={"image": "web", "deploy": deploy}))
        assert has_default_update_config(shop.service("web").spec) is not is_own

    run()


@pytest.mark.parametrize(
    ("stored", "shown", "edited", "expected"),
    [
        ("rollback", "", "", "rollback"),
        ("pause", "", "", "pause"),
        ("rollback", "", "pause", "pause"),
        ("pause", "", "rollback", "rollback"),
        ("pause", "pause", "", "rollback"),
    ],
)
def test_edit_changes_the_action_only_if_it_edits_it(stored, shown, edited, expected):
    @simulated
    async def run(shop: AppCluster):
        await shop.deploy(web("web", failure_action=stored))
        before, after = (
            converted(web("web", **{"failure_action": action} if action else {}), {}, [spec])
            for spec in [shop.service("web").spec]
            for action in (shown, edited)
        )
        assert "update_config" not in str(drift_of(shop.memory, before))
        result = edited_spec(shop.memory, "web", before, after)
        assert result.update_config.failure_action == expected

    run()
