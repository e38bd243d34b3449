"""The checklist of a new cluster."""

from pathlib import Path

from shoal.model.objects import ManagerInfo
from tests.builders import make_node
from tests.unit.manager.api.manager_api import Client, manager_api


async def open_steps(client: Client) -> list[str]:
    return [step["ID"] for step in await client.get("/shoal/v1/checklist") if not step["Done"]]


async def test_steps_are_done_by_a_third_manager_a_schedule_and_a_channel(
    tmp_path: Path,
) -> None:
    async with manager_api(tmp_path) as (manager, client):
        assert await open_steps(client) == ["managers", "backup", "alerts"]

        await manager.create(make_node("m3", manager=ManagerInfo(addr="10.0.0.3:2377")))
        assert await open_steps(client) == ["backup", "alerts"]

        spec = {"Cron": "@daily", "Destination": {"Location": str(tmp_path)}, "Keep": 3}
        schedule = {"Spec": spec, "Credentials": {"Passphrase": "secret"}}
        await client.ask("POST", "/shoal/v1/backup/schedule", schedule)
        assert await open_steps(client) == ["alerts"]

        for kind, left in (("heartbeat", ["alerts"]), ("webhook", [])):
            channel = {"Kind": kind, "URL": "https://alerts.test/"}
            assert (await client.ask("POST", "/shoal/v1/alerts/channels", channel))[0] == 200
            assert await open_steps(client) == left
