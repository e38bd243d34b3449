"""`shoal dns` against a manager's API: it succeeds only once the provider has the change."""

import argparse
import io
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from pathlib import Path

import pytest

from manager.ingress.dns.zone_edits import Edit
from manager.ingress.dns.zone_jobs import ProviderFailed
from shoal.cli import subcommands
from shoal.cli.client.api import Client
from shoal.cli.ingress import dns
from shoal.model.errors import ClusterError
from tests.unit.manager.api.manager_api import manager_api
from tests.unit.manager.ingress.dns.dns_cluster import ZONE, DnsCluster, ip, ips

Run = Callable[[str], Awaitable[str]]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[DnsCluster]:
    async with manager_api(tmp_path) as (manager, _):
        made = DnsCluster(manager)
        made.provider.seconds = 0
        await made.add_nodes(2)
        await made.new_leader()
        yield made
        await made.stop()


@pytest.fixture
async def run(
    cluster: DnsCluster,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> AsyncIterator[Run]:
    parser = argparse.ArgumentParser()
    dns.add_arguments(parser)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"token\n")))
    monkeypatch.setattr("shoal.common.aio.polling.FIRST_SECONDS", 0.01)
    monkeypatch.setattr(subcommands, "run_with_client", lambda a, verb, **_: verb(client, a))

    async def run(line: str) -> str:
        arguments = parser.parse_args(shlex.split(line))
        capsys.readouterr()
        assert await arguments.action(arguments) == 0
        return capsys.readouterr().out

    async with aclosing(Client("test", str(tmp_path / "manager.sock"))) as client:
        yield run


async def test_commands_report_what_the_provider_has(cluster: DnsCluster, run: Run) -> None:
    def refuse(_: Edit) -> None:
        raise ProviderFailed("status 502")

    assert "No zone is connected" in await run("ls")
    assert "shoal dns add" in await run(f"connect {ZONE} --provider hetzner")
    with pytest.raises(ClusterError, match="shoal ingress on"):
        await run(f"add {ZONE}")
    await cluster.turn_ingress_on()
    assert f"{ZONE} points to {ip(1)}, {ip(2)}.\n" in await run("add EXAMPLE.com.")
    assert f"mail.{ZONE}. 3600 A 198.51.100.25" in await run(f"add mail.{ZONE} --take-over")
    assert cluster.zone.resolve(f"mail.{ZONE}") == ips(1, 2)

    cluster.zone.before_edit = refuse
    for line in (f"add new.{ZONE}", f"rm mail.{ZONE}"):
        with pytest.raises(ClusterError, match=r"status 502\. Shoal keeps trying"):
            await run(line)
    assert f"new.{ZONE} failing {ip(1)},{ip(2)} - status 502" in " ".join(
        (await run("")).split()
    )
    assert "records stay" in await run(f"rm new.{ZONE} --keep-records")
    assert "shoal dns resume" in await run("pause")
    cluster.zone.before_edit = lambda _: None
    assert f"Resumed {ZONE}.\n" in await run("resume")
    assert not cluster.zone.resolve(f"mail.{ZONE}")
    assert f"The records of {ZONE} stay" in await run(f"disconnect {ZONE}")
