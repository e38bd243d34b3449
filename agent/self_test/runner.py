"""Runs the self-test through the engine and the image store that run everything else."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path

import msgspec
from msgspec.structs import replace

from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.images.image_maker import Draft, ImageMaker
from agent.images.store import ImageStore
from agent.runtime.oci.host_limits import check_ulimits
from agent.runtime.runtime import STDERR, STDOUT, Attachment
from agent.self_test import keepalived, probe, steps
from agent.self_test.leftovers import (
    LABELS,
    NAME_PREFIX,
    files_directory,
    remove_test_containers,
    remove_test_objects,
)
from agent.self_test.probe_program import GREETING
from agent.self_test.steps import HostCheck
from shoal.common.clock import Clock
from shoal.common.host.programs.keepalived import find_keepalived
from shoal.common.linux.user_namespace import IN_USER_NAMESPACE
from shoal.common.random_values import new_hex_id
from shoal.model.api.self_test import SelfTestStep
from shoal.model.container import ContainerConfig, HostConfig, Ulimit
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.spec.network import IPAM, IPAMConfig, NetworkSpec

_STEP_SECONDS = 60
_CONNECT_SECONDS = 5
# Reserved for documentation. A subnet of the usual pool could hide machines behind a router.
_SUBNETS = ("203.0.113", "198.51.100", "192.0.2")


class SelfTest:
    """One run. Only one may be active on a host, as each removes all test objects."""

    def __init__(self, engine: Engine, images: ImageStore, clock: Clock) -> None:
        self._engine = engine
        self._images = images
        self._maker = ImageMaker(images, clock)
        self._name = f"{NAME_PREFIX}{new_hex_id()[:8]}"
        self._image = self._gateway = ""
        self._errors: dict[HostCheck, str] = {}

    async def run(self) -> list[SelfTestStep]:
        try:
            await self._run_steps()
        finally:
            await self._images.release(self._name)
            await remove_test_objects(self._engine, self._images)
        return [step.result(self._errors[step]) for step in steps.ALL if step in self._errors]

    async def _run_steps(self) -> None:
        base, replacement = await asyncio.to_thread(probe.layers)
        async with self._step(steps.UNPACK):
            await self._add_layer(probe.archive_of(base))
        if not self._passed(steps.UNPACK):
            return
        async with self._step(steps.OPAQUE):
            await self._add_layer(probe.archive_of(replacement))
        async with self._step(steps.NETWORK):
            await self._create_network()
        features = [steps.OPTIONS, steps.MEMORY]
        if self._passed(steps.NETWORK):
            features += [steps.NETWORK, steps.PORT]
        if not await self._try_container(steps.START, features):
            await self._find_failing(features)
        if self._passed(steps.START) and IN_USER_NAMESPACE:
            async with self._step(steps.MEMLOCK):
                check_ulimits(HostConfig(ulimits=(Ulimit(name="memlock", soft=-1, hard=-1),)))
        if not self._passed(steps.OPTIONS):
            return  # keepalived has such options too, and would be blamed for their failure
        if program := await asyncio.to_thread(find_keepalived):
            async with self._step(steps.KEEPALIVED):
                await self._try_keepalived(program)

    async def _find_failing(self, features: Sequence[HostCheck]) -> None:
        """Start a plain container, and add the features one by one."""
        if not await self._try_container(steps.START, ()):
            self._errors = {
                step: e for step, e in self._errors.items() if e or step.is_essential
            }
            return
        working: list[HostCheck] = []
        for feature in features:
            is_possible = feature is not steps.PORT or steps.NETWORK in working
            if is_possible and await self._try_container(feature, (*working, feature)):
                working.append(feature)

    @asynccontextmanager
    async def _step(self, step: HostCheck, seconds: int = _STEP_SECONDS) -> AsyncIterator[None]:
        """Record whether the block fails, and why."""
        self._errors[step] = ""
        try:
            async with asyncio.timeout(seconds):
                yield
        except TimeoutError:
            self._errors[step] = f"no response within {seconds} s"
        except (ClusterError, OSError, msgspec.DecodeError) as error:
            self._errors[step] = str(error) or repr(error)

    def _passed(self, step: HostCheck) -> bool:
        return self._errors.get(step) == ""

    async def _add_layer(self, archive: AsyncIterator[bytes]) -> None:
        config, platform = ContainerConfig(labels=LABELS), self._maker.platform("")
        draft = Draft(config=config, base=self._image, platform=platform)
        self._image = (await self._maker.make(draft, archive)).id
        self._images.acquire(self._image, self._name)  # against `docker image prune`

    async def _create_network(self) -> None:
        reasons: list[str] = []
        for prefix in _SUBNETS:
            self._gateway = f"{prefix}.249"
            ipam = IPAM(config=(IPAMConfig(subnet=f"{prefix}.248/29", gateway=self._gateway),))
            spec = NetworkSpec(name=self._name, driver="bridge", labels=LABELS, ipam=ipam)
            if conflicts := await self._engine.networks.subnet_warnings(spec):
                reasons += conflicts
                continue
            try:
                await self._engine.networks.create(spec)
            except ClusterError as error:  # another network may have the subnet
                reasons.append(str(error))
            else:
                return
        raise FailedPrecondition("; ".join(dict.fromkeys(reasons)))

    async def _try_container(self, step: HostCheck, features: Sequence[HostCheck]) -> bool:
        """Run the probe with these features. If it does not start, `step` has failed."""
        await remove_test_containers(self._engine)
        async with self._step(step):
            request = await asyncio.to_thread(
                probe.container_request, self._image, self._name, self._gateway, features
            )
            container_id, _ = await self._engine.create(request, self._name)
            container = self._engine.find(container_id)
            with container.attach_waiter() as attaching:
                await self._engine.lifecycle.start(container)
                report = await self._read_report(container, await attaching)
        if not self._passed(step):
            return False
        self._record(report, features)
        if steps.MEMORY in features:
            async with self._step(steps.MEMORY):
                await self._check_memory(container)
        if report.listen:
            self._errors.pop(steps.PORT, None)
        elif steps.PORT in features:
            async with self._step(steps.PORT, _CONNECT_SECONDS):
                await _connect(container)
        return True

    async def _read_report(self, container: Container, attachment: Attachment) -> probe.Report:
        output = {STDOUT: b"", STDERR: b""}
        try:
            async for stream, data in attachment:
                output[stream] += data
                if output[STDOUT].endswith(b"\n"):
                    return msgspec.json.decode(output[STDOUT], type=probe.Report)
        finally:
            await attachment.detach()
        raise await self._exit_error(container, output[STDERR])

    async def _exit_error(self, container: Container, output: bytes) -> FailedPrecondition:
        code = await self._engine.lifecycle.wait(container)
        reason = output.decode(errors="replace").strip().rpartition("\n")[2]
        return FailedPrecondition(f"it exited with status {code}: {reason or 'no output'}")

    async def _try_keepalived(self, program: Path) -> None:
        await remove_test_containers(self._engine)
        directory = files_directory(self._engine)
        spec = await asyncio.to_thread(keepalived.trial_spec, program, directory)
        request = probe.plain_request(replace(spec, image=self._image), self._name)
        container = self._engine.find((await self._engine.create(request, self._name))[0])
        with container.attach_waiter() as attaching:
            await self._engine.lifecycle.start(container)
            attachment = await attaching
        try:
            if not await keepalived.starts(container):
                output = b"".join([data async for _, data in attachment])
                raise await self._exit_error(container, output)
        finally:
            await attachment.detach()

    def _record(self, report: probe.Report, features: Sequence[HostCheck]) -> None:
        errors = self._errors
        errors[steps.LISTEN] = report.listen
        if self._passed(steps.OPAQUE) and report.files != probe.VISIBLE_FILES:
            errors[steps.OPAQUE] = "overlayfs ignores opaque directories"
        if report.label:
            is_stacked = len({*report.label.split("//&")} - {"unconfined"}) > 1
            errors[steps.LABEL] = f"a container's label is {report.label}" if is_stacked else ""
        if steps.OPTIONS in features:
            errors[steps.OPTIONS] = ""
        if steps.NETWORK in features:
            errors[steps.RESOLVE] = report.resolve

    async def _check_memory(self, container: Container) -> None:
        if not container.record.host_config.memory:
            raise FailedPrecondition(
                "the kernel has no memory controller, so containers run without their limits"
            )
        limit = (await self._engine.runtime.stats(container.id)).memory_limit
        if limit != probe.MEMORY_BYTES:
            raise FailedPrecondition(
                f"the cgroup's limit is {limit or 'not set'}, instead of {probe.MEMORY_BYTES}"
            )


async def _connect(container: Container) -> None:
    endpoint = container.record.endpoint
    if endpoint is None or not endpoint.ports:
        raise FailedPrecondition("the container has no published port")
    port = endpoint.ports[0]
    reader, writer = await asyncio.open_connection(port.host_ip, port.host_port)
    with closing(writer):
        if await reader.readline() != GREETING:
            raise FailedPrecondition("the connection did not reach the container")
