"""The app's owner: gives each command to the manager's API and to the model."""

import asyncio
import itertools
import json
import tempfile
from collections.abc import Callable
from functools import cache
from pathlib import Path

import msgspec

from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project import ProjectOptions
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.model.api.apps import DeployRequest
from tests.doubles.git_jobs import URL
from tests.simulation.app_model.cluster import Cluster, short_image
from tests.simulation.app_model.possibilities import Difference, Possibilities
from tests.simulation.app_model.rules import App
from tests.simulation.app_model.specs import SERVICES, SILENT, Shape, Spec
from tests.simulation.app_model.state import Release

APP_PATH = "/shoal/v1/apps/shop"
CANARIES = {
    "auto": {},
    "skip": {"Skip": True},
    "hold": {"Share": 20},
    "preview": {"Preview": True},
}
_FIRST = Spec("good-0", key="good-0")
_COMPOSE = """\
services:
  worker:
    image: image-of-worker
    environment: ["DB=${{DB:-}}"]
    secrets: [key]
    deploy: {{{replicas}{pauses}}}
  web:
    image: image-of-web
    environment: ["DB=${{DB:-}}"]
    secrets: [key]
    deploy: {{{replicas}}}
    depends_on: [{depends}]
    x-shoal-domain: shop.test:80
    x-shoal-release: {{duration: 5s}}
"""


class Owner:
    """Each command returns once the manager has accepted or refused it.

    An argument such as `good` or `crash` stands for a new image or value of that kind.
    """

    def __init__(self, cluster: Cluster, shape: Shape) -> None:
        self.cluster, self.shape = cluster, shape
        self.model = Possibilities(App(shape, _FIRST))
        self.client: asyncio.Task[None] | None = None
        self.output: list[dict] = []
        self._images = dict.fromkeys(SERVICES, _FIRST.image)
        self._numbers = itertools.count(1)

    async def create_app(self) -> None:
        await self._send("secrets", {"Set": {"key": _FIRST.key.encode()}})
        await self._send("deploy", self._project(0, self._images))
        await self.client

    async def deploy(self, web="", worker="", replicas=0, canary="auto") -> None:
        """Change the Compose file's images that are given, and deploy it."""
        self._images |= {s: self._new(k) for s, k in (("worker", worker), ("web", web)) if k}
        body = self._project(replicas, self._images) | {"Canary": CANARIES[canary]}
        body["Timeout"] = 10 if web == SILENT else 0
        await self._send("deploy", body, App.deploy, self._images, replicas, canary)
        if web == SILENT:
            self._images["web"] = self._new("good")

    async def push(self, web="", worker="") -> None:
        """Commit the changed Compose file, and have the cluster poll its repository."""
        self._images |= {s: self._new(k) for s, k in (("worker", worker), ("web", web)) if k}
        images = dict(self._images)
        self.cluster.git.push(
            lambda: self._project(0, images) | {"Confirmed": None}, inputs=str(images)
        )
        body = msgspec.json.encode({"URL": URL})
        await self.cluster.api.fetch_json(
            Request("PUT", f"{APP_PATH}/git", [JSON_CONTENT], body)
        )
        self.model.let_time_pass()
        self.model.apply(lambda app: app.push(tuple(images.values())))

    async def edit(self, service, image, canary="auto") -> None:
        source, image = await self.get(f"{APP_PATH}/source"), self._new(image)
        lines = source["Text"].splitlines()
        lines[lines.index(f"  {service}:") + 1] = f"    image: {image}"
        body = source | {"Text": "\n".join(lines), "Canary": CANARIES[canary]}
        await self._send("edit", body, App.edit, service, image, canary)

    async def rollback(self) -> None:
        await self._send("rollback", {}, App.rollback)

    async def rollback_to(self, back) -> None:
        entries = await self.get(f"{APP_PATH}/history")
        entry = [e for e in entries if SILENT not in e["Images"]["web"]][-1 - back :][0]
        body = {"Version": entry["Version"]}
        await self._send("rollback", body, App.rollback_to, release_of(entry))

    async def promote(self) -> None:
        await self._send("promote", {}, App.promote)

    async def abort(self) -> None:
        await self._send("abort", {}, App.abort)

    async def env_set(self, name, value, canary="auto") -> None:
        """The value `same` is the stored one, and the canary `later` is `--no-deploy`."""
        stored = self.model.states[0].stored[name]
        values = {name: stored if value == "same" and stored else self._new(value)}
        body = {"Set": values, "Services": ["worker"] if name == "QUEUE" else []}
        await self._configure("variables", body, values, canary)

    async def env_unset(self, name, canary="auto") -> None:
        if self.model.states[0].stored[name]:
            await self._configure("variables", {"Unset": [name]}, {name: ""}, canary)

    async def env_apply(self, canary="auto") -> None:
        await self._configure("variables", {}, {}, canary)

    async def secret_set(self, value, canary="auto") -> None:
        value = self._new(value)
        await self._configure(
            "secrets", {"Set": {"key": value.encode()}}, {"key": value}, canary
        )

    async def domain(self) -> None:
        """Add a second domain, or remove it."""
        added = "" if self.model.states[0].stored["domain"] else "www.test"
        body = {"Add" if added else "Remove": ["www.test"]}
        await self._configure("domains", body, {"domain": added}, "auto")

    async def scale(self, service, replicas) -> None:
        await self._send(
            "scale", {"Replicas": {service: replicas}}, App.scale, service, replicas
        )

    async def dashboard_scale(self, service, replicas) -> None:
        path = f"/shoal/v1/services/shop_{service}/change"
        await self._send(path, {"Replicas": replicas}, App.scale, service, replicas)

    async def stop(self, service="") -> None:
        await self._in_order("stop", service, [service] if service else SERVICES[::-1])
        await asyncio.sleep(0.6)  # until the leader has ended the rollout

    async def start(self, service="") -> None:
        await self._in_order("start", service, [service] if service else SERVICES)

    async def restart(self, service="") -> None:
        await self._in_order("restart", service, [service] if service else SERVICES)

    async def docker_update(self, service, image) -> None:
        path, spec = await self._inspect(service)
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = image = self._new(image)
        new = self.cluster.described(self.cluster.service(service).spec)._replace(image=image)
        await self._send(path, spec, App.docker_update, service, new)

    async def docker_scale(self, service, replicas) -> None:
        path, spec = await self._inspect(service)
        if spec["Mode"]["Replicated"]["Replicas"] != replicas:
            spec["Mode"]["Replicated"]["Replicas"] = replicas
            await self._send(path, spec, App.docker_scale, service, replicas)

    async def docker_rollback(self, service) -> None:
        previous = self.cluster.service(service).previous_spec
        if previous and not self.cluster.described(previous).has(SILENT, service):
            (path, spec), old = await self._inspect(service), self.cluster.described(previous)
            await self._send(
                f"{path}&rollback=previous", spec, App.docker_rollback, service, old
            )

    async def change_leader(self, gap=0) -> None:
        self.model.apply(App.disturb_judge)
        await self.cluster.change_leader(gap)

    async def wait(self) -> None:
        """Give no command."""

    async def get(self, path: str):
        return await self.cluster.api.fetch_json(Request("GET", path))

    def _new(self, kind: str) -> str:
        return f"{kind}-{next(self._numbers)}"

    def _project(self, replicas: int, images: dict[str, str]) -> dict:
        value = self.model.states[0].stored["DB"]
        text = _deploy_request(self.shape, replicas, has_value=bool(value))
        for service, image in images.items():
            text = text.replace(f"image-of-{service}", image)
        return json.loads(text.replace("value-of-db", value))

    async def _inspect(self, service: str) -> tuple[str, dict]:
        found = await self.get(f"/services/shop_{service}")
        return f"/services/{found['ID']}/update?version={found['Version']['Index']}", found[
            "Spec"
        ]

    async def _configure(self, path: str, body: dict, values: dict, canary: str) -> None:
        if canary == "later":
            await self._send(path, body | {"NoDeploy": True}, App.store, values)
        else:
            await self._send(
                path, body | {"Canary": CANARIES[canary]}, App.configure, values, canary
            )

    async def _in_order(self, verb: str, named: str, services) -> None:
        """With `depends_on`, the second service follows later, so wait for the command."""
        changes = [(getattr(App, verb), service) for service in services]
        if self.shape.depends and named == "web" and verb != "stop":
            changes.insert(0, (App.start, "worker"))
        await self._send(verb, {"Services": [named] if named else []}, *changes[0])
        if len(changes) == 1:
            return
        (change, service), is_sure = changes[1], True
        if self.shape.depends:
            await self.client
            self.model.let_time_pass()
            is_sure = self.output[-1]["Verdict"]["Succeeded"]
        self.model.apply(lambda app: (is_sure or app.maybe()) and change(app, service))

    async def _send(self, path: str, body: dict, rule: Callable | None = None, *given) -> None:
        path = path if path.startswith("/") else f"{APP_PATH}/{path}"
        request = Request("POST", path, [JSON_CONTENT], msgspec.json.encode(body))
        status = asyncio.get_running_loop().create_future()
        self.output = output = []

        async def follow() -> None:
            async with self.cluster.api.send(request) as response:
                status.set_result(response.status)
                async for line in response.lines():
                    output.append(json.loads(line))  # noqa: PERF401 - read while it grows

        def predict(app: App) -> None:
            app.is_refused = False
            if rule is not None:
                rule(app, *given)

        self.client = self.cluster.group.create_task(follow())
        if await status >= 500:
            raise Difference(f"status {status.result()}")
        self.model.apply(predict)
        self.model.observe("the refusal", status.result() >= 400, lambda app: app.is_refused)


def release_of(entry: dict) -> Release:
    return tuple(short_image(entry["Images"][service]) for service in SERVICES)


@cache
def _deploy_request(shape: Shape, replicas: int, *, has_value: bool) -> str:
    """Return what `shoal deploy` sends, with placeholders for the images and the variable."""
    text = _COMPOSE.format(
        replicas=f"replicas: {replicas}, " if replicas else "",
        pauses="update_config: {parallelism: 1}" * shape.pauses,
        depends="worker" * shape.depends,
    )
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "compose.yaml").write_text(text)
        options = ProjectOptions(
            directory=Path(folder),
            environment={},
            name="shop",
            stored={"DB": "value-of-db"} if has_value else {},
            stored_secrets=frozenset({"key"}),
        )
        project = load_project(options)
    request = DeployRequest(
        document=project.document, written=project.written, variables=project.variables
    )
    return msgspec.json.encode(request).decode().replace(folder, "/home/me/shop")
