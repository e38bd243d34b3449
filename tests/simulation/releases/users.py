"""Developers who release, roll back, stop and remove their apps, and often do not wait."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from datetime import timedelta
from functools import partial

from msgspec.structs import replace

from manager.apps.commands.canary_decisions import CanaryDecider
from manager.apps.commands.deployer import Deployer
from manager.apps.commands.removal import AppRemover
from manager.apps.commands.stop import Stop
from manager.cluster_objects.services import ServiceUpdate
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.deploys import DeployEvent, DeployRequest, RollbackRequest, Verdict
from shoal.model.assignment import AssignedTask
from shoal.model.canary.records import Canary
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from tests.doubles.consent import begin_with_yes
from tests.doubles.fake_controller import Behaviour
from tests.polling import until
from tests.simulation.managers import Manager
from tests.simulation.releases.visitors import BAD, Visitors
from tests.simulation.truth import Truth
from tests.simulation.users import plan

APPS = {
    "shop": {"deploy": {"replicas": 2}},
    "blog": {"x-shoal-scale": {"min": 0, "max": 4, "requests": 10, "idle": "8s"}},
}
"""The settings of each app's service `web`. The shop also has a worker that depends on it."""
AUTOMATIC, NO_CANARY = CanaryOptions(), CanaryOptions(skip=True)
HOLD, PREVIEW = CanaryOptions(share=30), CanaryOptions(preview=True)
_PATIENCE = 600.0

Send = Callable[[DeployEvent], Awaitable[None]]
Command = Callable[[Manager, Send], Awaitable[object]]


def behaviour(task: AssignedTask) -> Behaviour:
    """Return a container's behaviour by its image's name; the tag tells releases apart."""
    container = replace(task.container, image=task.container.image.partition(":")[0])
    return plan(replace(task, container=container))


class Developer:
    """Runs the commands of one app, each through any manager.

    Attributes:
        image: that of the last deploy.
        seconds: for which a canary is judged.
    """

    def __init__(
        self,
        app: str,
        rng: random.Random,
        truth: Truth,
        managers: Mapping[NodeID, Manager],
        visitors: Visitors,
    ) -> None:
        self.app, self.domain = app, f"{app}.test"
        self.image = ""
        self.seconds = 12
        self._rng = rng
        self._truth = truth
        self._managers = managers
        self._visitors = visitors
        self._releases = 0
        self.rate = 20

    @property
    def rate(self) -> int:
        """The app's requests per second."""
        return self._visitors.rates[self.domain]

    @rate.setter
    def rate(self, rate: int) -> None:
        self._visitors.rates[self.domain] = rate

    async def run(self) -> None:
        """Run random commands until cancelled."""
        rng = self._rng
        rare = (self.rollback, self.update_service, self.stop, self.remove)
        while True:
            await asyncio.sleep(rng.uniform(0.1, 6.0))
            if rng.random() < 0.3:
                self.rate = rng.choice((0, 0, 2, 20, 40))
                self._truth.say(f"{self.app} gets {self.rate} requests a second")
            patience, draw = rng.choice((0.05, 1.0, 5.0, 15.0, 30.0, 30.0)), rng.random()
            if self._truth.view.service_named(f"{self.app}_web") is None:
                await self.deploy(patience=30.0)
            elif self._is_held() and draw < 0.7:
                await self.decide(promotes=draw < 0.45, patience=patience)
            elif rng.random() < 0.1:
                await self.deploy_again(rng.choice((AUTOMATIC, HOLD)), patience)
            elif rng.random() < 0.25:
                await rng.choice(rare)(patience=patience)
            else:
                image = rng.choice(("good", "good", "slow", BAD, BAD, "crash", "reject"))
                options = rng.choice((AUTOMATIC,) * 3 + (NO_CANARY, HOLD, PREVIEW))
                await self.deploy(image, options, patience=patience)

    async def settle(self) -> None:
        """End a hold, and replace a version whose tasks never come to rest."""
        view = self._truth.view
        if self._is_held():
            await self.decide(promotes=self._rng.random() < 0.5)
        service = view.service_named(f"{self.app}_web")
        if service and service.spec.task_template.container_spec.image.startswith(
            ("crash", "reject")
        ):
            await self.deploy(options=NO_CANARY)

    async def deploy(
        self,
        image: str = "good",
        options: CanaryOptions = AUTOMATIC,
        patience: float = _PATIENCE,
    ) -> Verdict | None:
        self._releases += 1
        self.image = f"{image}:{self.app}-{self._releases}"
        return await self.deploy_again(options, patience)

    async def deploy_again(
        self, options: CanaryOptions, patience: float = _PATIENCE
    ) -> Verdict | None:
        """Deploy the last image."""
        request = self._request(options, self._rng.randbytes(8).hex())

        async def command(manager: Manager, send: Send) -> None:
            deployer = _deployer(manager)
            follower = await deployer.repeated(self.app, request.request_id)
            follower = follower or await begin_with_yes(
                deployer, await deployer.project(self.app, request)
            )
            await follower.run(send)

        return await self._run(f"deploy {self.image} {options}", command, patience, attempts=3)

    async def decide(self, *, promotes: bool, patience: float = _PATIENCE) -> Verdict | None:
        async def command(manager: Manager, send: Send) -> None:
            await manager.operations.barrier.wait()
            decider = CanaryDecider(manager.operations, manager.clock.now(), self.app, 0, {})
            await (decider.promote() if promotes else decider.abort())
            await _deployer(manager).follow(self.app).run(send)

        return await self._run("promote" if promotes else "abort", command, patience)

    async def rollback(self, patience: float = _PATIENCE) -> Verdict | None:
        async def command(manager: Manager, send: Send) -> None:
            deployer = _deployer(manager)
            target = await deployer.version(self.app, RollbackRequest())
            await (await begin_with_yes(deployer, target)).run(send)

        return await self._run("rollback", command, patience)

    async def update_service(self, patience: float = _PATIENCE) -> None:
        """Run `docker service update --force`."""

        async def command(manager: Manager, _: Send) -> None:
            if service := manager.memory.service_named(f"{self.app}_web"):
                template = service.spec.task_template
                template = replace(template, force_update=template.force_update + 1)
                spec = replace(service.spec, task_template=template)
                request = ServiceUpdate(spec=spec, version=service.version)
                await manager.operations.services.update(service.id, request)

        await self._run("docker service update", command, patience)

    async def stop(self, patience: float = _PATIENCE) -> None:
        async def command(manager: Manager, send: Send) -> None:
            stop = Stop(manager.operations, manager.clock, self.app, (), timedelta())
            await stop.check()
            await stop.run(send)

        await self._run("stop", command, patience)

    async def remove(self, patience: float = _PATIENCE) -> None:
        async def command(manager: Manager, _: Send) -> None:
            await AppRemover(manager.operations, manager.clock, self.app).remove()

        await self._run("remove", command, patience)

    def _is_held(self) -> bool:
        return any(c.app == self.app and c.is_held for c in self._truth.view.all_keyed(Canary))

    def _request(self, options: CanaryOptions, identity: str) -> DeployRequest:
        return DeployRequest(document=self._project(), canary=options, request_id=identity)

    def _project(self) -> dict:
        service = {"image": self.image, "pull_policy": "never"}
        web = service | APPS[self.app] | {"x-shoal-domain": f"{self.domain}:80"}
        web["labels"] = {"io.shoal.release.duration": f"{self.seconds}s"}
        worker = service | {"depends_on": {"web": {"condition": "service_started"}}}
        return {"services": {"web": web} | ({"worker": worker} if self.app == "shop" else {})}

    async def _run(
        self, what: str, command: Command, patience: float, attempts: int = 1
    ) -> Verdict | None:
        """Run a command until the developer closes the laptop, after `patience` seconds."""
        verdicts: list[Verdict] = []

        def say(text: str) -> None:
            self._truth.say(f"{self.app}: {text}")

        async def send(event: DeployEvent) -> None:
            if event.verdict is not None:
                verdicts.append(event.verdict)
                reasons = "".join(f"; {failure.message}" for failure in event.verdict.failures)
                say(event.verdict.summary + reasons)
            elif event.notice:
                say(event.notice)

        try:
            async with asyncio.timeout(patience):
                for _ in range(attempts):
                    await until(lambda: self._managers, seconds=None, pause=0.5)
                    manager = self._rng.choice(list(self._managers.values()))
                    say(f"{what} at {manager.node}")
                    if await self._ends_at(manager, partial(command, manager, send), say):
                        break
        except TimeoutError:
            say("the client is closed")
        return verdicts[-1] if verdicts else None

    async def _ends_at(self, manager: Manager, work, say) -> bool:
        """Run a request; return False if its manager is killed first."""

        async def request() -> None:
            try:
                await work()
            except ClusterError as error:
                say(f"{type(error).__name__}: {error}")

        async with asyncio.TaskGroup() as group:
            task = group.create_task(request())
            while not task.done():
                if self._managers.get(manager.node) is not manager:
                    task.cancel()
                    return False
                await asyncio.wait([task], timeout=0.5)
        return True


def _deployer(manager: Manager) -> Deployer:
    return Deployer(manager.operations, manager.clock, manager.env.ask_agent)
