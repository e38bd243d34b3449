"""The end of `shoal cluster create --from`, against a scripted manager in virtual time."""

import pytest

from shoal.cli.apps.progress.display import PlainDisplay
from shoal.cli.cluster import recreation
from shoal.model.api.apps.git_sources import SourceStatus
from shoal.model.api.routes import git_routes, shoal_routes
from shoal.model.api.volume_backups import RestoreState, RestoreStatus
from shoal.model.backups.recreation import (
    LaterApps,
    LaterDefinition,
    LostDataRestore,
    Origin,
    RecreatedService,
    RecreationStatus,
)
from shoal.model.backups.take_over import TakeOverStatus
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.api import IngressHost, IngressStatus, RouteStatus
from shoal.model.ingress.floating_ip import FloatingIPStatus
from tests.builders import START
from tests.simulation.virtual_time import run_virtually


class Manager:
    """The app shop, whose service with the volume gets ready only once the others run."""

    url = "m1"
    definition = LaterDefinition(defined_at=START)

    def __init__(self, *, crashes=False, refusal=None, floating_ip=""):
        self._refusal, self._floating_ip = refusal, floating_ip
        self.requests = []
        self._crashes = crashes
        self.is_started = self.has_taken_over = False

    async def send(self, _method, path, body=None, query=()):
        if path == shoal_routes.RECREATION_START.path():
            self.is_started |= "shop" not in body.except_apps
        self.has_taken_over |= path == shoal_routes.TAKE_OVER.path()

    async def call(self, _method, path, kind, *, body=None, query=None):
        if path == shoal_routes.RUNNING_COPIES.path():
            return []
        self.requests.append((kind, body.app))
        if kind is LaterDefinition:
            if self._refusal is not None and body.app == "shop":
                raise self._refusal
            return self.definition
        return LostDataRestore(restore=await self.get(body.app, RestoreStatus))

    async def get(self, path, kind, query=None):
        if path == shoal_routes.TOKEN_LIST.path():
            return []
        if path == git_routes.SOURCE_LIST.path():
            return [SourceStatus(app="blog", url="")]
        if kind is FloatingIPStatus:
            return FloatingIPStatus(address=self._floating_ip, is_paused=True)
        if kind is RestoreStatus:
            state = RestoreState.DONE if self.is_started else RestoreState.RUNNING
            return RestoreStatus(
                id="r", app="shop", state=state, started_at=START, has_replaced_data=True
            )
        if kind is LaterApps:
            return LaterApps(apps=("blog",), changed=("shop",))
        if kind is IngressStatus:
            host = IngressHost(name="a", address="", state="", public_addresses=("192.0.2.1",))
            route = RouteStatus(url="https://shop.example.com/", service="shop_web", tasks=1)
            return IngressStatus(on=True, hosts=(host,), routes=(route,))
        if kind is TakeOverStatus:
            return TakeOverStatus(is_pending=True, paused=("backups",))
        web = RecreatedService(
            name="shop_web",
            app="shop",
            is_ready=not self._crashes,
            is_stuck=self._crashes,
        )
        awaited = () if self.is_started else ("shop",)
        return RecreationStatus(
            cluster_id="c", backup_taken_at=START, awaited_data=awaited, services=(web,)
        )


def recover(manager, *, takes_over):
    async def run():
        command = recreation.RecreatedApps(manager, PlainDisplay())
        assert await command.conclude(await command.run(Origin()), takes_over=takes_over) == 0

    run_virtually(run())


@pytest.mark.parametrize("answer", ["y", "n", None])
def test_recovery_names_the_dns_records_and_asks_to_take_over(answer, monkeypatch, capsys):
    async def confirm(*_):
        if answer != "y":
            raise FailedPrecondition("cancelled")

    monkeypatch.setattr(recreation, "has_terminal", lambda: answer is not None)
    monkeypatch.setattr(recreation, "confirm", confirm)
    recover(manager := Manager(), takes_over=False)
    said = capsys.readouterr().out
    assert "shop.example.com to 192.0.2.1" in said
    assert manager.has_taken_over == (answer == "y") == ("cluster take-over" not in said)


def test_later_definitions_come_before_any_data_and_are_named(capsys):
    recover(manager := Manager(), takes_over=True)
    assert manager.requests == [
        *((LaterDefinition, "shop"), (LaterDefinition, "blog"), (LostDataRestore, "shop"))
    ]
    assert "App blog has its newer definition of" in capsys.readouterr().out


def test_app_without_its_newer_definition_is_not_started_and_fails_the_command(capsys):
    with pytest.raises(FailedPrecondition, match="not all apps run"):
        recover(manager := Manager(refusal=FailedPrecondition("damaged")), takes_over=True)
    assert (LostDataRestore, "shop") not in manager.requests
    assert not manager.is_started
    assert not manager.has_taken_over
    assert "App shop was deployed or changed after this backup" in capsys.readouterr().out


def test_app_that_runs_an_outdated_definition_prevents_the_take_over(capsys):
    manager = Manager()
    manager.definition = LaterDefinition(obstacles=("App shop is already in use.",))
    with pytest.raises(FailedPrecondition, match="not all apps run"):
        recover(manager, takes_over=True)
    assert not manager.has_taken_over
    assert "Not working yet:\n- App shop is already in use." in capsys.readouterr().out


def test_advice_keeps_the_dns_of_a_floating_ip_and_names_webhooks(capsys):
    recover(Manager(floating_ip="192.0.2.50"), takes_over=True)
    said = capsys.readouterr().out
    assert "192.0.2.50 returns with the take-over, so visitors need no DNS change" in said
    assert "- Point the DNS" not in said
    assert "If you use one for blog, give the git server the URL" in said


def test_crash_loop_fails_the_command_and_prevents_the_take_over():
    with pytest.raises(FailedPrecondition, match="not all apps run"):
        recover(manager := Manager(crashes=True), takes_over=True)
    assert not manager.has_taken_over
