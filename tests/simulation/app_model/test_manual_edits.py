"""Manual edits in histories for which the model accepts either answer."""

from contextlib import closing

from manager.apps.desired_state.followed_tags import Fixed, followed_tags
from manager.apps.history.edits_outside_files import edits_of
from tests.simulation.app_model.cluster import Cluster
from tests.simulation.app_model.history import History


def run(history: History, *lines: str) -> Cluster:
    for line in ("create free=1", *lines):
        history.run(line)
    return history.owner.cluster


def test_image_that_docker_restores_after_a_partly_failed_update_is_a_hotfix() -> None:
    with closing(History()) as history:
        cluster = run(
            history,
            "edit service=web image=good",
            "update image=crash.worker",
            "docker_rollback service=web",
        )
        tags = followed_tags(cluster.memory, cluster.manager.sealer, "shop")
        assert tags["shop_web"].fixed is Fixed.HOTFIX


def test_deploy_that_removes_a_service_keeps_its_edits_for_a_rollback() -> None:
    with closing(History()) as history:
        cluster = run(
            history,
            "deploy cache=good",
            "docker_update service=cache image=good",
            "deploy drop=cache prune=1",
        )
        edits = edits_of(cluster.memory, "shop")
        assert [(edit.service, edit.setting) for edit in edits] == [("shop_cache", "image")]
