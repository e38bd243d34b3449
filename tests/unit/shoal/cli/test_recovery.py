"""The end of `shoal cluster create --from`, against a scripted manager in virtual time."""

import pytest

from shoal.cli.apps.display import PlainDisplay
from shoal.cli.cluster import recovery
from shoal.common.clock import monotonic
from shoal.model.api import shoal_routes
from shoal.model.api.volume_backups import RestoreState, RestoreStatus
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.api import IngressHost, IngressStatus, RouteStatus
from shoal.model.recreation import (
    LaterApps,
    LostDataRestore,
    Origin,
    RecreatedService,
    RecreationStatus,
)
from shoal.model.take_over import TakeOverStatus
from tests.builders import START
from tests.simulation.virtual_time import run_virtually


class Manager:
    """The app shop, whose service with the volume gets ready only once the others run."""

    url = "m1"

    def __init__(self, *, crashes=False):
        self._crashes = crashes
        self.is_started = self.has_taken_over = False

    async def send(self, _method, path, body=None):
        if path == shoal_routes.RECREATION_START.path():
            self.is_started |= "shop" not in body.except_apps
        self.has_taken_over |= path == shoal_routes.TAKE_OVER.path()

    async def call(self, *_, body):
        return LostDataRestore(restore=await self.get(body.app, RestoreStatus))

    async def get(self, path, kind):
        if path == shoal_routes.TOKEN_LIST.path():
            return []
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
            is_ready=not self._crashes or monotonic() % 6 < 3,
            is_stuck=self._crashes,
            has_crashed=self._crashes,
        )
        awaited = () if self.is_started else ("shop",)
        return RecreationStatus(
            cluster_id="c", backup_taken_at=START, awaited_data=awaited, services=(web,)
        )


def recover(manager, *, takes_over):
    async def run():
        command = recovery.Recovery(manager, PlainDisplay())
        assert await command.conclude(await command.run(Origin()), takes_over=takes_over) == 0

    run_virtually(run())


@pytest.mark.parametrize("answer", ["y", "n", None])
def test_recovery_names_the_dns_records_and_asks_to_take_over(answer, monkeypatch, capsys):
    async def confirm(*_):
        if answer != "y":
            raise FailedPrecondition("cancelled")

    monkeypatch.setattr(recovery, "has_terminal", lambda: answer is not None)
    monkeypatch.setattr(recovery, "confirm", confirm)
    recover(manager := Manager(), takes_over=False)
    said = capsys.readouterr().out
    assert "shop.example.com to 192.0.2.1" in said
    assert manager.has_taken_over == (answer == "y") == ("cluster take-over" not in said)


def test_recovery_names_the_apps_with_later_backups(capsys):
    recover(Manager(), takes_over=True)
    output = capsys.readouterr().out
    assert "App blog was first deployed after this backup" in output
    assert "App shop was changed after this backup" in output


def test_crash_loop_fails_the_command_and_prevents_the_take_over():
    with pytest.raises(FailedPrecondition, match="not all apps run"):
        recover(manager := Manager(crashes=True), takes_over=True)
    assert not manager.has_taken_over
