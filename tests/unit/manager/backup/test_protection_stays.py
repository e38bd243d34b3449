"""Ordinary commands and labels do not end a volume's protection in silence."""

import asyncio

from msgspec.structs import replace

from manager.api.backups.cluster import BackupHandlers
from manager.apps.volumes.bind_mounts import with_mounts
from shoal.model.changes import Update
from shoal.model.container import Mount
from shoal.model.defaults import mounts_in
from tests.unit.manager.backup.backed_up_apps import HOUR, MINUTE, app_with, simulated


def excluding(words: str, *mounts: dict) -> dict:
    labels = {"shoal.backup.exclude": words}
    return {"image": "app", "volumes": list(mounts), "deploy": {"labels": labels}}


def volume(name: str, target: str = "", **more: object) -> dict:
    return {"type": "volume", "source": name, "target": target or f"/{name}", **more}


def host_path(path: str, **more: object) -> dict:
    bind = {"create_host_path": True}
    return {"type": "bind", "source": path, "target": f"/in{path}", "bind": bind, **more}


@simulated
async def test_reader_cannot_exclude_a_volume_that_another_service_writes(apps) -> None:
    project = app_with("uploads", "logs")
    read = [volume(name, read_only=True) for name in ("uploads", "logs", "maps", "fonts")]
    both = volume("cache", "/old", read_only=True), volume("cache")
    project["services"]["proxy"] = excluding("true,logs,maps", *read, *both)
    project["volumes"] |= {"cache": {}, "maps": {}, "fonts": {}}
    await apps.deploy(project)
    await apps.schedule()
    excluded = {name for name, state in apps.states().items() if state != "ok"}
    assert excluded == {"shop_cache", "shop_maps"}  # nobody writes to maps, and it is named


@simulated
async def test_writable_host_path_is_a_risk_until_a_label_excludes_it(apps) -> None:
    harmless = map(host_path, ("/var/run/docker.sock", "/etc/localtime"))
    mounts = host_path("/srv/uploads"), host_path("/srv/www", read_only=True), *harmless
    await apps.deploy({"services": {"web": excluding("other", *mounts)}})
    await apps.schedule()
    (service,) = apps.memory.services_of_app("shop")
    socket = Mount(type="bind", source="/srv/php.sock", target="/php")
    spec = with_mounts(service.spec, (*mounts_in(service.spec), socket))
    await apps.manager.write(Update(replace(service, spec=spec)))
    problem = apps.problems()["backup/host-paths"]
    assert problem.title == "Host path /srv/uploads has no backup"
    assert (problem.kind, problem.severity) == ("backup-missing", "warning")
    assert "shop_web" in problem.reason
    for word in ("true", "/srv/uploads", "/in/srv/uploads"):
        await apps.deploy({"services": {"web": excluding(word, *mounts)}})
        assert "backup/host-paths" not in apps.problems()


@simulated
async def test_backup_now_outlasts_the_scheduled_ones_of_its_hour(apps) -> None:
    await apps.deploy(app_with("data"))
    await apps.schedule(cron="*/20 * * * *")
    await asyncio.sleep(2 * MINUTE)
    apps.write(shop_data="before the migration")
    await apps.call(BackupHandlers(apps.manager.backend).run_now)
    await apps.settle()
    apps.write(shop_data="after")
    await asyncio.sleep(3 * HOUR)
    assert "before the migration" in apps.storage.repositories["shop_data"].contents
