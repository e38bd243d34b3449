"""An app behind the ingress for `scripts/bench release`: its deploys, visitors and writes."""

import asyncio
import contextlib
import json
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import aiohttp

from manager.store import etcd, keys, kv
from scripts.benchmarks.tools.host import TIMEOUT, Host
from shoal.common.outbound.http_client import failure_reason

_SERVER = Path(__file__).parent / "load/release_server.py"
_POLL_SECONDS = 0.25


class Visitor:
    """Sends requests through all ingress nodes in turn, without cookies.

    Attributes:
        rate: requests a second, whether or not earlier ones were answered.
        failures: by method and status.
        answers: when each successful request began, the seconds that its program took to start,
            and the number of its deploy.
    """

    def __init__(self, site: Site, rate: float, path: str = "/") -> None:
        self._site = site
        self.rate, self.path = rate, path
        self.methods: tuple[str, ...] = ("GET",)
        self.sent = 0
        self.failures = Counter[str]()
        self.answers: list[tuple[float, float, int]] = []

    async def request(self) -> tuple[int, str]:
        """Return the status and the body, or 0 and the error."""
        site, number, began = self._site, self.sent, time.monotonic()
        self.sent += 1
        method, host = (
            self.methods[number % len(self.methods)],
            site.hosts[number % len(site.hosts)],
        )
        # A new connection each time, because the client repeats a GET on a reused one.
        headers = {"Host": site.domain, "Connection": "close"}
        try:
            async with site.session.request(
                method,
                f"https://{host.address}{self.path}",
                headers=headers,
                server_hostname=site.domain,
            ) as response:
                status, text = response.status, await response.text()
        except (aiohttp.ClientError, OSError) as error:
            status, text = 0, failure_reason(error)
        if status != 200:
            self.failures[f"{method} {status or text}"] += 1
        else:
            self.answers.append((began, float(text.split()[0]), int(text.split()[1])))
        return status, text

    @contextlib.asynccontextmanager
    async def visiting(self) -> AsyncIterator[None]:
        """Send requests during the block, and wait for their responses at its end."""

        async def keep_sending() -> None:
            due = time.monotonic()
            while True:
                group.create_task(self.request())
                due += 1 / self.rate
                await asyncio.sleep(due - time.monotonic())

        async with asyncio.TaskGroup() as group:
            sending = group.create_task(keep_sending())
            yield
            sending.cancel()


class Site:
    """An app with one service, `web`."""

    def __init__(
        self, name: str, hosts: list[Host], session: aiohttp.ClientSession, folder: Path
    ) -> None:
        self.name, self.hosts, self.session = name, hosts, session
        self.domain = f"{name}.test"
        self._file = folder / "compose.yaml"
        self._settings: dict[str, Any] = {}
        self._deploys = 0

    async def create(self, settings: dict[str, Any], **variables: object) -> None:
        """Deploy a version with these Compose keys and no canary; wait until it answers."""
        self._settings = settings
        status, output = await self.deploy("--no-canary", **variables)
        if status:
            raise SystemExit(f"shoal deploy: {output}")
        visitor = Visitor(self, 0)
        async with asyncio.timeout(TIMEOUT):
            while {(await visitor.request())[0] for _ in self.hosts} != {200}:  # noqa: ASYNC110
                await asyncio.sleep(_POLL_SECONDS)

    async def deploy(self, *flags: str, **variables: object) -> tuple[int, str]:
        """Deploy another version; return the exit status and the output."""
        self._deploys += 1
        libraries = str(Path(aiohttp.__file__).parents[1])
        binds = [path for path in ("/usr", "/lib", "/lib64", libraries) if Path(path).exists()]  # noqa: ASYNC240
        variables |= {"PYTHONPATH": libraries, "VERSION": self._deploys}
        # The demo images have no Python.
        web = self._settings | {
            "image": "demo/sleep:1",
            "command": [str(Path(sys.executable).resolve()), "-c", _SERVER.read_text()],  # noqa: ASYNC240
            "environment": {name: str(value) for name, value in variables.items()},
            "volumes": [f"{path}:{path}:ro" for path in binds],
            "x-shoal-domain": f"{self.domain}:8000",
        }
        self._file.write_text(json.dumps({"services": {"web": web}}))
        words = ("--name", self.name, "-f", str(self._file), *flags)
        return await self.hosts[0].shoal("deploy", *words)

    def status(self) -> Any:
        """Return the status of `web`."""
        return self._get(f"/shoal/v1/apps/{self.name}")["Services"][0]

    def canary(self) -> Any:
        """Return the latest canary of `web`."""
        found = self._get(f"/shoal/v1/apps/{self.name}/canaries")
        if not found:
            raise SystemExit(f"the deploy of {self.name} had no canary")
        return found[0]

    def running_tasks(self) -> set[str]:
        service = self.status()["ID"]
        return {
            task["ID"]
            for task in self._get("/tasks")
            if (task["ServiceID"], task["Status"]["State"]) == (service, "running")
        }

    def _get(self, path: str) -> Any:
        """Read on a connection of its own, so that threads can do it."""
        with self.hosts[0].open(path) as response:
            if response.status != 200:
                raise SystemExit(f"GET {path}: {response.status} {response.read().decode()}")
            return json.load(response)

    async def until(self, condition: Callable[[Any], bool], what: str) -> float:
        """Return the seconds until a condition is true for the status of `web`."""
        began = time.monotonic()
        while not condition(status := await asyncio.to_thread(self.status)):
            if time.monotonic() - began > TIMEOUT:
                raise SystemExit(f"timed out waiting until {what}: {json.dumps(status)}")
            await asyncio.sleep(_POLL_SECONDS)
        return time.monotonic() - began

    @contextlib.asynccontextmanager
    async def store_writes(self) -> AsyncIterator[Counter[str]]:
        """Yield a counter that, after the block, has its writes by key prefix."""
        writes, everything = Counter[str](), kv.Prefix(b"")
        async with etcd.connect(self.hosts[0].run.parent / "state" / "etcd") as store:
            first = (await store.range(keys.LEADER_KEY)).revision
            yield writes
            if (last := (await store.range(keys.LEADER_KEY)).revision) == first:
                return
            async with store.watch(everything, start_revision=first + 1) as watch:
                async for batch in watch:
                    writes.update(
                        event.kv.key.decode().removeprefix(keys.ROOT).partition("/")[0]
                        for event in batch.events
                        if event.kv.mod_revision <= last
                    )
                    if batch.revision >= last:
                        return
