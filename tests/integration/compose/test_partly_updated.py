"""What users see of an app that is partly updated, and of a value that has failed."""

from manager.apps.api_views.app import app_status
from manager.monitoring.problem_watch import ProblemWatch
from shoal.cli.apps.status import app_state
from shoal.cli.settings.changes import explain_failed, services_text
from tests.integration.compose.settings_app import with_app
from tests.integration.compose.test_app_rules import deploy
from tests.unit.manager.apps.app_cluster import APP


def watcher(app):
    watch = ProblemWatch(app.operations, app.cluster.manager.agents, app.clock)

    async def cards():
        return [one for one in await watch.look() if one.title == "shop is partly updated"]

    return cards


@with_app
async def test_half_failed_deploy_is_a_problem_until_the_rollback(app):
    cards = watcher(app)
    await deploy(app, "web:1")
    await deploy(app, "crash")
    assert not await cards()
    await deploy(app, "crash", "worker:2")
    await app.set(DB="two")
    (card,) = await cards()
    assert (card.services, card.actions[0].command) == (("shop_web",), "shoal rollback shop 1")
    status = app_status(app.cluster.memory, APP, app.operations.me)
    assert app_state(status) == "running; partly updated (behind: web)"
    await app.rollback()
    assert not await cards()


def test_half_applied_value_is_a_problem_and_is_listed_as_failed(capsys):
    @with_app
    async def run(app):
        cards = watcher(app)
        await deploy(app, "web:1")
        await app.set(WEB="crash")
        (card,) = await cards()
        assert card.actions[0].command == "shoal env set NAME=VALUE --app shop"
        assert card.actions[1].command == "shoal env apply --app shop"
        setting = (await app.listed())["WEB"]
        assert services_text(setting) == "web (failed), worker"
        explain_failed([setting])
        await app.set(WEB="web:2")
        assert not await cards()

    run()
    assert "The stored value of WEB has failed" in "".join(capsys.readouterr())
