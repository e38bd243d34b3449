"""The apps of a cluster that is left running, and what happens to them again and again."""

import asyncio

import msgspec

from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.model.api.apps.deploys import DeployEvent
from shoal.model.api.routes.shoal_routes import BACKUP_SCHEDULE, VOLUME_BACKUPS_SELECT
from shoal.model.api.schedule_changes import RetentionChange, VolumeChange
from shoal.model.cluster_backups import ScheduleRequest, ScheduleSpec
from shoal.model.git.reviews import ReviewApp
from shoal.model.ingress.api import IngressSpec
from shoal.model.shoal_labels import JOB_SCHEDULE, UPDATE_SCHEDULE
from shoal.model.volumes.locations import VolumeClaim
from tests.doubles.fake_controller import KILLED
from tests.doubles.git_jobs import URL
from tests.simulation.administrator import add_alert_channel
from tests.unit.manager.apps.app_cluster import project
from tests.unit.manager.backup.backed_up_apps import CREDENTIALS, DESTINATION

_RETENTION = RetentionChange(hourly=2, daily=2, weekly=0, monthly=0)


def _job(image, mode, schedule):
    restarts = {"condition": "on-failure", "max_attempts": 1}
    deploy = {"mode": mode, "labels": {JOB_SCHEDULE: schedule}, "restart_policy": restarts}
    return {"image": image, "deploy": deploy}


def _shop(image):
    data = {"type": "volume", "source": "data", "target": "/data"}
    services = project(
        web={"image": image, "deploy": {"replicas": 2}},
        store={"image": "store", "volumes": [data]},
    )
    return services | {"volumes": {"data": {}}}


class Work:
    """Each `round` must begin one period of the cron schedule `each_round` after the last."""

    def __init__(self, world, each_round, often):
        self._world, self._memory = world, world.manager.memory
        self._each_round, self._often = each_round, often

    async def set_up(self):
        world = self._world
        await world.manager.operations.ingress.turn_on(IngressSpec())
        await add_alert_channel(world.manager)
        jobs = project(
            report=_job("job", "replicated-job", self._often),
            sweep=_job("job", "global-job", self._often),
            broken=_job("failing", "replicated-job", self._often),
            broken_everywhere=_job("failing", "global-job", self._each_round),
        )
        assert await self._deploy("jobs", jobs)
        updated = {"image": "wiki", "deploy": {"labels": {UPDATE_SCHEDULE: self._each_round}}}
        assert await self._deploy("wiki", project(web=updated))
        assert await self._deploy("shop", _shop("web:0"))
        for claim in list(self._memory.all_keyed(VolumeClaim)):
            await world.disks.put(claim.node_id, claim.volume, "rows")
        await self._schedule_backups()
        world.git.push(lambda: {"Document": project(web="blog:0")})
        source = {"URL": URL, "Review": ["*"], "ReviewDomain": "review.test"}
        await self._send("PUT", "/shoal/v1/apps/blog/git", source)

    async def _schedule_backups(self):
        spec = ScheduleSpec(cron=self._often, destination=DESTINATION, keep=3)
        request = ScheduleRequest(spec=spec, credentials=CREDENTIALS)
        await self._send(BACKUP_SCHEDULE.method, BACKUP_SCHEDULE.path(), request)
        await self._send(
            VOLUME_BACKUPS_SELECT.method,
            VOLUME_BACKUPS_SELECT.path(),
            VolumeChange(retention=_RETENTION),
        )

    async def round(self, number):
        world = self._world
        world.registry.release += 1
        assert not await self._deploy("shop", _shop(f"crash:{number}"))
        assert await self._deploy("shop", _shop(f"web:{number}"))
        await self._review(number)
        assert await self._deploy(f"trial{number}", project(web="web"))
        await self._send("DELETE", f"/shoal/v1/apps/trial{number}")
        await self._crash(number)

    async def _review(self, number):
        """Merge the last round's branch, and push a new one that has a domain."""
        git = self._world.git
        git.heads.pop(f"feature-{number - 1}", None)
        web = {"image": f"blog:{number}", "x-shoal-domain": "blog.test:80"}
        for branch in ("main", f"feature-{number}"):
            git.push(lambda: {"Document": project(web=web)}, branch)
        await self._send("POST", "/shoal/v1/apps/blog/git/wake")
        await asyncio.sleep(120)
        reviews = [review.name for review in self._memory.all_keyed(ReviewApp)]
        assert reviews == [f"feature-{number}"]

    async def _crash(self, number):
        """Kill every container, and then a worker's agent or the whole worker."""
        world = self._world
        for host in world.hosts.values():
            for container in list(host.containers.containers.values()):
                container.end(KILLED)
        await asyncio.sleep(30)
        worker = max(world.hosts)
        if number % 2:
            world.hosts[worker].kill()
        else:
            world.lose_power(worker)
        await asyncio.sleep(60)
        world.power_on(worker)

    async def _deploy(self, app, document):
        lines = await self._send("POST", f"/shoal/v1/apps/{app}/deploy", {"Document": document})
        return msgspec.json.decode(lines[-1], type=DeployEvent).verdict.succeeded

    async def _send(self, method, path, body=None):
        request = Request(method, path, [JSON_CONTENT], msgspec.json.encode(body or {}))
        async with self._world.api.send(request) as response:
            await response.raise_for_status()
            return [line async for line in response.lines()]
