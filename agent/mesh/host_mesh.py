"""This host's mesh: the membership on disk, and the device and paths that follow from it.

The device is made from the files alone, so it needs no quorum and no unlock key. It is repaired
after kernel events, and it keeps working when the agent stops. A host without a mesh gets no
file, socket or timer.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial

import structlog
from msgspec.structs import replace

from agent.loops import Loop, RunLoop
from agent.mesh.host_setup import HostSetup, check_route
from agent.mesh.kernel_changes import watch_kernel
from agent.mesh.own_addresses import own_addresses
from agent.mesh.paths.keeper import PathKeeper
from agent.mesh.stored_state import MeshFiles
from agent.mesh.unreachable import no_manager_responds
from agent.network.encryption.wireguard import public_key
from agent.network.link_plan import KernelNames
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic
from shoal.common.host.config import HostConfig
from shoal.common.host.mesh_file import load_membership, mesh_device, save_membership
from shoal.model.api.mesh import (
    HostMesh,
    MeshCandidate,
    MeshHostOptions,
    MeshMembership,
    MeshPath,
)
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from shoal.model.mesh import MeshReport, MeshTopology
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.validate.mesh import check_membership

_log = structlog.get_logger(__name__)

_CHECK_SECONDS = 60.0  # changes made with `wg` cause no kernel event
_RETRY_SECONDS = 2.0
_SETTLE_SECONDS = 0.05
_POLL_SECONDS = 0.05
_RESTART = Backoff(first=0.2, cap=_RETRY_SECONDS)


class Mesh:
    """Owns this host's WireGuard key, membership, device and paths.

    It calls `report_changed` when `report` has changed.

    Attributes:
        error: why the device does not work, with the remedy; "" if it works.
        removal: why the cluster removed this node; "" if it is a member.
    """

    def __init__(
        self, config: HostConfig, run_loop: RunLoop, report_changed: Callable[[], None]
    ) -> None:
        self.device = mesh_device(config)
        self.removal = ""
        self._report_changed = report_changed
        self._config = config
        self._files = MeshFiles(config)
        self._setup = HostSetup(config)
        self._last_subnet = ""  # of a removed mesh; cached routes may still have it
        self._lock = asyncio.Lock()
        self._changed = asyncio.Event()
        self._group = asyncio.TaskGroup()
        self._run_loop = run_loop
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._key: str | None = None
        self._membership: MeshMembership | None = None
        self._saved: MeshMembership | None = None
        self._endpoints: Mapping[str, str] = {}
        self._saved_endpoints: Mapping[str, str] = {}
        self._on_device = MeshMembership(address="", topology=MeshTopology(subnet=""))
        self._keeper: PathKeeper | None = None
        self._report: MeshReport | None = None
        self.error = ""

    @property
    def address(self) -> str:
        """This host's mesh address; "" without a mesh."""
        return self._membership.address if self._membership is not None else ""

    def report(self) -> MeshReport | None:
        """Return what managers should know about this host; None if there is nothing yet."""
        return self._report

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Mesh]:
        """Set up the mesh from disk, and keep it until the block ends."""
        async with self._group:
            try:
                if self._files.exist() or self._setup.advertised_address():
                    await self._restore()
                yield self
            finally:
                await self._stop("mesh device")  # first, because it starts the others
                await self._stop(*self._tasks)
        self._setup.close()

    async def _restore(self) -> None:
        self._key, self.removal = self._files.load_key(), self._files.load_removal()
        self._endpoints = self._saved_endpoints = self._files.load_endpoints()
        try:
            self._membership = self._saved = _load_checked(self._config)
        except FailedPrecondition as error:
            _log.error("mesh membership is damaged", reason=str(error))
        await self.refresh()

    # -- changes

    async def prepare(self, options: MeshHostOptions, routes: Sequence[str]) -> MeshCandidate:
        """Create the key if there is none, and describe this host to a manager.

        Raises:
            FailedPrecondition: WireGuard is not installed, or the UDP port is in use.
        """
        async with self._lock:
            await asyncio.to_thread(self._setup.device.check_usable, options.port)
            key = self._key = await asyncio.to_thread(self._files.load_or_create_key)
        left_over = self._membership.topology.subnet if self._membership else self._last_subnet
        return MeshCandidate(
            public_key=public_key(key),
            name=self._config.hostname,
            options=options,
            own_addresses=await asyncio.to_thread(own_addresses, self._config),
            routes=tuple(route for route in routes if route != left_over),
        )

    async def apply(self, membership: MeshMembership) -> None:
        """Save a membership that passed `check_membership`, and set up the device for it."""
        await uninterrupted(self._apply(membership))
        self.require_working()

    async def _apply(self, membership: MeshMembership) -> None:
        async with self._lock:
            self._key = self._key or await asyncio.to_thread(self._files.load_key)
            self._check_is_own(membership)
            try:
                await asyncio.to_thread(self._files.save_removal, "")
                await asyncio.to_thread(save_membership, self._config, membership)
            except OSError as error:
                raise Unavailable(f"cannot save the mesh's peers: {error}") from error
            if self.address != membership.address:
                await self._stop("mesh paths", "mesh kernel events")
            self._membership = self._saved = membership
            self.removal = ""
            await self._reconcile()

    def _check_is_own(self, membership: MeshMembership) -> None:
        if self._key is None:
            raise FailedPrecondition(self._setup.lost_key(self._files.key_path))
        if membership.own_peer.public_key != public_key(self._key):
            raise InvalidArgument(
                f"the mesh address {membership.address} belongs to another key than this"
                f" host's, {public_key(self._key)}",
                field="Address",
            )

    def follow(self, topology: MeshTopology) -> None:
        """Use a topology that a manager has sent."""
        if self.removal or self._key is None:
            return
        address = self.address or self._setup.advertised_address()
        membership = MeshMembership(address=address, topology=topology)
        if membership == self._membership:
            return
        try:
            check_membership(membership)
            self._check_is_own(membership)
        except ClusterError as error:  # the old peers can still say that this node was removed
            _log.warning("mesh topology ignored", reason=str(error))
            return
        self._membership = membership
        self._changed.set()

    async def refresh(self) -> None:
        """Bring the device and its rules up to date; `status` shows a failure."""
        async with self._lock:
            await uninterrupted(self._reconcile())

    def require_working(self) -> None:
        """Raise FailedPrecondition unless the device is set up."""
        if self.error:
            raise FailedPrecondition(self.error)

    async def disconnect(self, reason: str) -> None:
        """Delete the device of a removed node. The guards stay, as its containers still run."""
        if self._membership is None:
            return
        self.removal = reason
        try:
            async with self._lock:
                await asyncio.to_thread(self._files.save_removal, reason)
        except OSError as error:
            _log.warning("reason for the removal not saved", reason=str(error))
        await self.refresh()

    async def remove(self) -> None:
        """Delete the device, its rules and all files, the key too. Idempotent."""
        await uninterrupted(self._remove())

    async def _remove(self) -> None:
        async with self._lock:
            if not self._files.exist() and not self._tasks:
                return
            await self._stop(*self._tasks)
            await asyncio.to_thread(self._setup.remove)
            await asyncio.to_thread(self._files.remove)
            if self._membership is not None:
                self._last_subnet = self._membership.topology.subnet
            self._key = self._membership = self._saved = self._report = None
            self._endpoints = self._saved_endpoints = {}
            self.error = self.removal = ""

    # -- status

    async def status(self, *, measure_mtu: bool = False) -> HostMesh:
        """Return the mesh as this host sees it; NotFound if it has none."""
        membership, keeper = self._membership, self._keeper
        if membership is None:
            if self.error:
                raise FailedPrecondition(self.error)
            raise NotFound("this host is in no mesh")
        if keeper is None:
            others = (p for p in membership.topology.peers if p.address != membership.address)
            paths = tuple(MeshPath(peer=peer.address, kind="none") for peer in others)
        else:
            paths = await keeper.measured_paths() if measure_mtu else keeper.paths()
        return HostMesh(
            membership=membership,
            public_key=membership.own_peer.public_key,
            device=self.device,
            is_userspace=self._setup.is_userspace,
            paths=paths,
            error=self.error,
        )

    async def wait_for_manager(self, seconds: float) -> None:
        """Wait until another manager responds inside the mesh, if there is one."""
        deadline = monotonic() + seconds
        while True:
            mesh = await self.status()
            managers = {
                peer.address for peer in mesh.membership.topology.peers if peer.is_manager
            }
            paths = [path for path in mesh.paths if path.peer in managers]
            if not paths or any(path.kind != "none" for path in paths):
                return
            if monotonic() > deadline:
                raise Unavailable(mesh.error or no_manager_responds(mesh, seconds))
            await asyncio.sleep(_POLL_SECONDS)

    # -- keeping the device

    async def _keep_device(self) -> None:
        while True:
            if not self.error or self.removal:
                await wait_for_event(self._changed, _CHECK_SECONDS)
            await asyncio.sleep(_RETRY_SECONDS if self.error else _SETTLE_SECONDS)
            try:
                await self.refresh()
            except Exception:
                self._changed.set()  # the next run need not wait for the check
                raise

    async def _reconcile(self) -> None:
        """Make disk, kernel and paths agree with the membership. The caller holds the lock."""
        self._changed.clear()
        membership = self._membership
        if membership is None and not self._setup.advertised_address():
            return
        if "mesh device" not in self._tasks:
            self._start(Loop("mesh device", self._keep_device))
        error = ""
        try:
            await self._set_up(membership)
        except ClusterError as failure:
            error = str(failure)
        except OSError as failure:
            error = f"cannot set up {self.device}: {failure}"
        try:
            await self._save()
        except OSError as failure:  # the device works, and the next check tries again
            _log.warning("mesh peers not saved", reason=str(failure))
        if error != self.error:
            if error:
                _log.error("mesh does not work", reason=error)
                self._changed.set()
            self.error = error

    async def _set_up(self, membership: MeshMembership | None) -> None:
        if membership is None:
            raise FailedPrecondition(await asyncio.to_thread(self._setup.guard_without_peers))
        if "mesh kernel events" not in self._tasks:
            names, subnet = KernelNames(self._config.link_prefix), membership.topology.subnet
            self._start(
                Loop("mesh kernel events", partial(watch_kernel, names, subnet, self._changed))
            )
        await asyncio.to_thread(self._setup.guard, membership)
        if self.removal:
            await self._stop("mesh paths")
            await asyncio.to_thread(self._setup.device.take_down)
            if parse_cause(self.removal).kind is Why.IS_COPY:  # which names its own remedies
                raise FailedPrecondition(self.removal)
            raise FailedPrecondition(
                f"{self.removal}: run `docker swarm leave --force` here, which deletes this"
                " host's tasks, and a manager's copy of the store; volumes and images stay"
            )
        if self._key is None:
            raise FailedPrecondition(self._setup.lost_key(self._files.key_path))
        device = self._setup.device
        index = device.index
        try:
            await asyncio.to_thread(device.set_up, membership, self._key)
        finally:
            if device.index != index:
                await self._stop("mesh paths")
        self._on_device = membership
        if "mesh paths" not in self._tasks:
            self._start(Loop("mesh paths", self._keep_paths))
        elif self._keeper is not None:
            self._keeper.update(membership)
        check_route(membership)

    async def _keep_paths(self) -> None:
        device = self._setup.device
        try:
            self._keeper = PathKeeper(
                device,
                self._on_device,
                self._endpoints,
                own_addresses=partial(own_addresses, self._config),
                on_report=self._on_report,
                on_remembered=self._on_endpoints,
            )
            await self._keeper.run()
        finally:
            self._keeper = None
            self._changed.set()  # it may have ended because the device is gone

    async def _save(self) -> None:
        membership, endpoints = self._membership, self._endpoints
        if membership is not None and membership != self._saved:
            await asyncio.to_thread(save_membership, self._config, membership)
            self._saved = membership
        if endpoints != self._saved_endpoints:
            await asyncio.to_thread(self._files.save_endpoints, endpoints)
            self._saved_endpoints = endpoints

    def _on_report(self, report: MeshReport) -> None:
        self._report = report
        self._report_changed()

    def _on_endpoints(self, endpoints: Mapping[str, str]) -> None:
        self._endpoints = dict(endpoints)
        self._changed.set()

    def _start(self, loop: Loop) -> None:
        running = self._run_loop(replace(loop, fails_upgrade=False, backoff=_RESTART))
        self._tasks[loop.name] = self._group.create_task(running, name=loop.name)

    async def _stop(self, *names: str) -> None:
        tasks = [self._tasks.pop(name) for name in names if name in self._tasks]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


def _load_checked(config: HostConfig) -> MeshMembership | None:
    membership = load_membership(config)
    if membership is not None:
        try:
            check_membership(membership)
        except InvalidArgument as error:
            raise FailedPrecondition(str(error)) from error
    return membership
