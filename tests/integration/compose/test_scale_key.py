"""`x-shoal-scale` in files and in the dashboard's editor."""

import pytest
from msgspec.structs import replace

from manager.apps.api_views.scaling import scaling_status
from manager.apps.commands.editor import Editor
from manager.apps.compose.conversion import convert
from manager.state.replicas import rescaling
from shoal.model.autoscaling.settings import SCALE_LABEL
from shoal.model.changes import Group
from shoal.model.errors import InvalidArgument
from tests.integration.compose.test_domain_key import compose, load
from tests.integration.compose.test_stack_deploy import stack_deploy
from tests.unit.manager.api.manager_api import running_manager
from tests.unit.manager.apps.app_cluster import APP, simulated
from tests.unit.manager.apps.test_stop_and_start import scale

TEXT = compose("x-shoal-scale: {min: 2, max: 8, cpu: 70%}")


async def deployed(shop):
    """Deploy `TEXT`; return a function that edits it and checks that nothing has drifted."""
    project = load({"compose.yaml": TEXT})
    assert (await shop.deploy(project.document)).succeeded

    async def edit(text):
        editor = Editor(shop.memory, [shop.service("web")], APP, project.written)
        source = editor.source()
        assert (source.text, source.notices) == (TEXT, ())
        assert (
            await shop.roll_out(editor.edit(replace(source, text=text)).intent, 0)
        ).succeeded

    return edit


@simulated
async def test_editor_keeps_a_manual_number_until_the_settings_change(shop):
    edit = await deployed(shop)
    assert len(shop.running("web")) == 2
    await scale(shop, web=12)
    await edit(TEXT + "\n    x-note: unrelated")
    assert scaling_status(shop.memory, shop.service("web")).replicas == 12
    await edit(TEXT.replace("max: 8", "max: 4"))
    status = scaling_status(shop.memory, shop.service("web"))
    assert (status.replicas, status.manual) == (4, False)


@simulated
async def test_removing_the_key_in_the_editor_keeps_the_present_number(shop):
    edit = await deployed(shop)
    changes = rescaling(shop.memory, shop.service("web"), 5, "load", shop.manager.clock.now())
    await shop.manager.operations.writer.write(lambda: (Group(changes), None))
    await edit(compose())
    assert scaling_status(shop.memory, shop.service("web")) is None
    assert len(shop.running("web")) == 5


def test_override_file_changes_single_settings():
    files = {"compose.yaml": TEXT, "compose.override.yaml": compose("x-shoal-scale: {max: 3}")}
    settings = load(files).document["services"]["web"]["x-shoal-scale"]
    assert settings == {"min": 2, "max": 3, "cpu": "70%"}


def label(*lines):
    document = load({"compose.yaml": compose(*lines)}).document
    return convert(APP, document, {}, {}).services["web"].spec.labels[SCALE_LABEL]


def test_empty_variable_leaves_a_setting_unset():
    assert label("x-shoal-scale: {min: '${MIN:-}', max: 4, idle: '${IDLE:-}'}") == "max=4"
    with pytest.raises(InvalidArgument, match="max: is missing"):
        label("x-shoal-scale: {max: '${MAX:-}'}")


def test_replicas_outside_equal_limits_are_rejected_with_the_one_number():
    with pytest.raises(InvalidArgument, match="starts with 1 replica, not 3"):
        label("x-shoal-scale: {min: 0}", "scale: 3")


@pytest.mark.parametrize("replicas", ["", "replicas: 2, "])
async def test_docker_stack_deploy_neither_resets_nor_pauses_autoscaling(replicas, tmp_path):
    file = tmp_path / "stack.yaml"
    deploy = f"{{{replicas}labels: {{io.shoal.scale: max=8}}}}"
    file.write_text(f"services:\n  web:\n    image: web\n    deploy: {deploy}\n")
    async with running_manager(timeout=120) as manager:
        view = manager.memory
        await stack_deploy(manager, file, tmp_path)
        changes = rescaling(view, view.service_named("app_web"), 5, "load", manager.clock.now())
        await manager.operations.writer.write(lambda: (Group(changes), None))
        await stack_deploy(manager, file, tmp_path)
        status = scaling_status(view, view.service_named("app_web"))
    assert (status.replicas, status.manual) == (5, False)
