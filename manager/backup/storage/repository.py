"""One restic repository: keys, access for nodes, retention and verification."""

import asyncio
import hmac
from collections.abc import AsyncIterable, AsyncIterator, Collection, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from pathlib import Path
from weakref import WeakValueDictionary

import msgspec
from msgspec.structs import replace

from manager.agents.agent_http import agent_client
from manager.agents.connector import AgentConnector
from manager.backup.storage.draft_files import DraftFiles
from manager.backup.storage.remembered import Remembered
from manager.backup.storage.repository_files import (
    APPS,
    CONFIG,
    DATA,
    INDEX,
    KEYS,
    LOCKS,
    SHORT_ID,
    SNAPSHOTS,
    RepositoryFiles,
)
from manager.backup.storage.repository_server import Permission, RepositoryServer
from manager.backup.storage.repository_tunnel import Tunnel
from manager.backup.storage.verification_rounds import parts_of
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.copy_watch import counted, current_copy, watched_copy
from shoal.common.backup.restic import (
    Restic,
    ResticError,
    Snapshot,
    loopback_url,
    tag_arguments,
)
from shoal.common.backup.restic_keys import JobKey, new_password, stored_key
from shoal.common.backup.stored_size import stored_size
from shoal.common.clock import SystemClock
from shoal.common.linux.process_memory import bulk_transfer
from shoal.common.random_values import new_hex_id
from shoal.model.api.repositories import RepositoryAccess
from shoal.model.backups.verification import DEFAULT_LIMIT
from shoal.model.errors import (
    ClusterError,
    Conflict,
    FailedPrecondition,
    InvalidArgument,
    is_temporary,
)
from shoal.model.ids import NodeID
from shoal.model.volumes.snapshot_content import DOUBT

_NOTED_DOUBT = {DOUBT: "the data was reported as possibly inconsistent or incomplete"}

_creating = WeakValueDictionary[str, asyncio.Lock]()
"""By location: two jobs that created one repository at once would each write its keys."""
_master_keys = Remembered[bytes](4096)
_snapshots_of_apps = Remembered[list[Snapshot]](1)
"""Each round of backups reads that list. A volume's list changes with every backup."""


class WrongPassphrase(FailedPrecondition):
    """No key of a repository matches the passphrase."""


class RepositoryDamaged(FailedPrecondition):
    """A repository has lost data, unlike one that only cannot be reached."""


class _Key(msgspec.Struct, frozen=True):
    id: str
    current: bool


class _Lock(msgspec.Struct, frozen=True):
    exclusive: bool


class Repository:
    """A repository, opened by `Repositories`. `location` is its path or URL, for messages."""

    def __init__(
        self, files: RepositoryFiles, location: str, passphrase: str, state: Path
    ) -> None:
        self._files = files
        self.location = location
        self._passphrase = passphrase
        self._state = state
        self.has_received_data = False
        """Whether a node has uploaded a pack since the repository was opened."""

    async def exists(self) -> bool:
        """Whether it was created. Raises if it has lost its config."""
        if await self._files.size(CONFIG) is not None:
            return True
        for kind in (SNAPSHOTS, INDEX, DATA):
            if await self._files.sizes(kind):
                raise RepositoryDamaged(
                    f"the repository {self.location} is damaged: its file `config` is missing."
                    " Put that file back, or move the folder away to start a new history"
                )
        return False

    async def create_if_missing(self) -> None:
        async with _creating.setdefault(self.location, asyncio.Lock()):
            if not await self.exists():
                async with _watched():
                    await self._create()

    async def _create(self) -> None:
        """Let restic initialize a draft in memory, so that its own key is never stored."""
        files = DraftFiles(self._files.folder)
        draft = Repository(files, self.location, new_password(), self._state)
        async with draft._restic(Permission.CREATE) as restic:
            await restic.run("init", "--repository-version", "2")
        key = await _key_file(await draft._open_stored_key(), self._passphrase)
        leftovers = await self._files.sizes(KEYS)  # of an interrupted attempt
        if await self.exists():  # another manager has created it meanwhile
            return
        for name in leftovers:
            await self._files.delete(KEYS, name)
        own = await self._files.write_key(key)
        # Those requests can take long, and a write replaces a config. But a config that has no
        # other key belongs to one of the deleted leftovers, and nothing could open it.
        if await self.exists() and not (leftovers and await self._has_only_key(own)):
            await self._files.delete(KEYS, own)
            return
        await self._files.write(CONFIG, "", files.read(CONFIG, ""))

    async def _has_only_key(self, name: str) -> bool:
        return set(await self._files.sizes(KEYS)) == {name}

    async def check_passphrase(self) -> None:
        """Raise `WrongPassphrase` unless the passphrase opens a stored key."""
        await self._master_key()

    async def _master_key(self) -> bytes:
        """Open a stored key, which is slow on purpose, unless it was opened before."""
        digest = await self._digest()
        if (key := _master_keys.get(digest)) is None:
            key = await self._open_stored_key()
            if await self._digest() == digest:  # else restic may have read other files
                _master_keys.add(digest, key)
        return key

    async def _open_stored_key(self) -> bytes:
        async with self._restic(Permission.READ_KEYS) as restic:
            printed = await restic.run("cat", "masterkey", "--no-lock", "--quiet")
        return msgspec.json.format(printed[printed.find(b"{") :], indent=-1)

    async def _digest(self, *more: object) -> bytes:
        """Return the digest of all that restic needs to open the repository, and of `more`."""
        files = await self._files.keys_and_config()
        content = msgspec.json.encode((files, more), order="deterministic")
        return hmac.digest(self._passphrase.encode(), content, "sha256")

    async def opens(self) -> bool:
        """Whether the passphrase opens it."""
        try:
            await self.check_passphrase()
        except WrongPassphrase:
            return False
        return True

    async def add_key(self, password: str) -> None:
        if password != password.strip():  # restic trims a password file
            raise InvalidArgument(
                "a new passphrase cannot begin or end with white space", field="Passphrase"
            )
        async with _watched():
            key = await _key_file(await self._master_key(), password)
            name = await self._files.write_key(key)
        try:
            await Repository(
                self._files, self.location, password, self._state
            ).check_passphrase()
        except WrongPassphrase:
            await self._files.delete(KEYS, name)
            raise

    async def delete_own_key(self) -> None:
        """Delete the key that the passphrase opens."""
        async with self._restic(Permission.READ_KEYS) as restic:
            listed = await restic.run("key", "list", "--json", "--no-lock")
        own = [key.id for key in msgspec.json.decode(listed, type=list[_Key]) if key.current]
        for name in await self._files.sizes(KEYS):
            if name.startswith(tuple(own)):
                await self._files.delete(KEYS, name)

    @asynccontextmanager
    async def grant(
        self, agents: AgentConnector, node: NodeID, *, write: bool
    ) -> AsyncIterator[RepositoryAccess]:
        """Let a node read this repository, or add to it, during the block.

        An error of the storage cancels the block and is raised instead.
        """
        key = JobKey(await self._master_key())
        if write:
            await self._remove_stale_locks()
        permission = Permission.APPEND if write else Permission.READ
        async with self._serving(permission, key) as (server, port, group):
            access = RepositoryAccess(
                tunnel=new_hex_id(), token=server.token, key=key.password, read_only=not write
            )
            tunnel = Tunnel(agent_client(agents, node), access.tunnel, port)
            running = group.create_task(tunnel.run(), name="repository tunnel")
            try:
                yield access
            finally:
                self.has_received_data |= server.stored_packs > 0
            running.cancel()

    async def index_uploads(self) -> None:
        """Make the packs of an interrupted backup known, so that the next one reuses them.

        restic writes an index only every ten minutes. A killed leader may have left its node's
        lock. Such a shared lock is ignored, because this deletes no data.
        """
        if not await self._files.sizes(DATA):
            return
        await self._remove_stale_locks()
        shared = [
            name for name in await self._files.sizes(LOCKS) if await self._is_shared(name)
        ]
        async with self._restic(in_background=True, hidden_locks=shared) as restic:
            is_renamed = b"\n  repair " in await restic.run("help")  # since 0.16
            command = ("repair", "index") if is_renamed else ("rebuild-index",)
            await restic.run(*command, "--quiet")

    async def _is_shared(self, lock: str) -> bool:
        async with self._restic() as restic:
            printed = await restic.run("cat", "lock", lock, "--no-lock", "--quiet")
        return not msgspec.json.decode(printed[printed.find(b"{") :], type=_Lock).exclusive

    async def snapshots(self) -> list[Snapshot]:
        """Return all snapshots, the oldest first. A recorded doubt appears as a tag."""
        is_of_apps = self._files.folder.startswith(APPS)
        found = await (self._list_if_changed() if is_of_apps else self._list())
        sizes = await self._files.snapshot_sizes()
        doubted = await self._files.doubted_snapshots()
        found = [
            replace(s, tags={**_NOTED_DOUBT, **s.tags}) if s.id[:SHORT_ID] in doubted else s
            for s in found
        ]
        return [replace(s, size=sizes.get(s.id[:SHORT_ID])) for s in found]

    async def _list(self) -> list[Snapshot]:
        async with self._restic() as restic:
            return await restic.snapshots()

    async def _list_if_changed(self) -> list[Snapshot]:
        """A snapshot's file is named after its content, which restic's own cache relies on."""
        files = await self._files.sizes(SNAPSHOTS)
        digest = await self._digest(files)
        if (found := _snapshots_of_apps.get(digest)) is None:
            found = await self._list()
            if {snapshot.id for snapshot in found} == files.keys():  # restic has read them all
                _snapshots_of_apps.add(digest, found)
        return found

    async def add_file(
        self, name: str, content: AsyncIterable[bytes], tags: Mapping[str, str]
    ) -> None:
        """Save a stream as a snapshot of one file. If the stream fails, there is none."""
        await self._remove_stale_locks()
        async with self._restic(in_background=True) as restic:
            await restic.run(
                *("backup", "--quiet", "--host", "shoal", "--stdin", "--stdin-filename", name),
                *tag_arguments(tags),
                stdin=counted(content),
            )

    @asynccontextmanager
    async def read_file(
        self, snapshot: Snapshot, name: str
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Yield the content of a file that `add_file` has saved."""
        async with (
            self._restic() as restic,
            restic.output("dump", "--no-lock", "--quiet", snapshot.id, f"/{name}") as chunks,
        ):
            yield counted(chunks)

    @asynccontextmanager
    async def list_files(
        self, snapshot_id: str, path: str, *flags: str
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Yield the JSON lines of `restic ls` for a path."""
        arguments = ("ls", "--no-lock", "--quiet", "--json", *flags, "--", snapshot_id, path)
        async with self._restic() as restic, restic.output(*arguments) as chunks:
            yield chunks

    @asynccontextmanager
    async def dump(self, snapshot_id: str, path: str) -> AsyncIterator[AsyncIterator[bytes]]:
        """Yield a file's content, or a directory as a tar archive, as background work."""
        arguments = ("dump", "--no-lock", "--quiet", "--", snapshot_id, path)
        async with (
            self._restic(in_background=True) as restic,
            restic.output(*arguments) as chunks,
        ):
            yield chunks

    async def stored_size(self, snapshot_id: str) -> int:
        """Return the least room that a snapshot's files take."""
        async with self._restic() as restic:
            return await stored_size(restic, snapshot_id)

    async def record_size(self, snapshot_id: str, size: int) -> None:
        """Note the bytes that a snapshot holds; restic does so only since version 0.17."""
        await self._files.write_snapshot_size(snapshot_id, size)

    async def record_doubt(self, snapshot_id: str) -> None:
        """Note that a snapshot has a doubt: its tags were fixed before its data was read."""
        await self._files.write_doubt(snapshot_id)

    async def forget(self, snapshots: Iterable[Snapshot]) -> None:
        """Delete snapshots, such as the `expired` ones. `prune` frees their space."""
        for snapshot in snapshots:
            await self._files.delete(SNAPSHOTS, snapshot.id)
            if snapshot.size is not None:
                await self._files.delete_snapshot_size(snapshot.id, snapshot.size)
            if DOUBT in snapshot.tags:
                await self._files.delete_doubt(snapshot.id)

    async def prune(self) -> None:
        """Delete the data that no snapshot needs. No backup can run meanwhile."""
        await self._remove_stale_locks()
        if not await self._files.sizes(SNAPSHOTS) and not await self._files.sizes(LOCKS):
            for kind in (INDEX, DATA):  # restic would need room for its lock
                for name in await self._files.sizes(kind):
                    await self._files.delete(kind, name)
        try:
            await self._prune()
        except FailedPrecondition:  # repacking needs free space: make some, and try again
            await self._prune("--max-repack-size=0")
            await self._prune()
        if not await self._files.sizes(LOCKS):
            await self._files.delete_unfinished()

    async def _prune(self, *flags: str) -> None:
        async with self._restic(in_background=True) as restic:
            await restic.run("prune", "--quiet", *flags)

    async def data_size(self) -> int:
        return sum((await self._files.sizes(DATA)).values())

    async def verify(self, turn: int, most_bytes: float = DEFAULT_LIMIT) -> None:
        """Check the structure, and read a part of the data: all of it in successive turns."""
        await self._remove_stale_locks()
        parts = parts_of(await self.data_size(), most_bytes)
        part = f"{turn % parts + 1}/{parts}"
        try:
            async with self._restic(in_background=True) as restic:
                await restic.run("check", "--quiet", f"--read-data-subset={part}")
        except ResticError as error:
            if is_temporary(error):
                raise
            raise RepositoryDamaged(
                f"the repository {self.location} did not pass its check, so some backups may"
                " not restore, also new ones. Repair it with restic, or move the folder away to"
                f" start a new history. {error}"
            ) from error

    async def _remove_stale_locks(self) -> None:
        """Remove the locks of a manager that was killed; others end with their job."""
        if await self._files.sizes(LOCKS):
            async with self._restic() as restic:
                await restic.run("unlock")

    @asynccontextmanager
    async def _restic(
        self,
        permission: Permission = Permission.MAINTAIN,
        *,
        in_background: bool = False,
        hidden_locks: Collection[str] = (),
    ) -> AsyncIterator[Restic]:
        """Yield restic on this manager. It is urgent by default.

        Only work on the stored keys gets the passphrase; all other work gets a `JobKey`.
        """
        key = None if permission.sees_stored_keys else JobKey(await self._master_key())
        password = key.password if key else self._passphrase
        try:
            async with (
                _watched(),
                self._serving(permission, key, hidden_locks) as (server, port, _),
            ):
                restic = Restic(loopback_url(port, server.token), password, self._state)
                yield restic if in_background else restic.urgent()
        except ResticError as error:
            if key is None and "wrong password or no key found" in error.output:
                raise WrongPassphrase(
                    f"the passphrase does not open the repository {self.location}: use the one"
                    " that it was created with, add the new one to it with `restic key add`, or"
                    " choose another destination"
                ) from error
            if error.is_locked:
                raise Conflict(f"{self.location}: {error}") from error
            raise

    @asynccontextmanager
    async def _serving(
        self, permission: Permission, key: JobKey | None, hidden_locks: Collection[str] = ()
    ) -> AsyncIterator[tuple[RepositoryServer, int, asyncio.TaskGroup]]:
        """Yield a server and its port. An error of it, or in the group, cancels the block."""
        failures = asyncio.Queue[ClusterError]()

        async def raise_failure() -> None:
            raise await failures.get()

        server = RepositoryServer(
            self._files, permission, failures.put_nowait, hidden_locks, key
        )
        with first_error():
            async with server.listening() as port, asyncio.TaskGroup() as group:
                watching = group.create_task(raise_failure(), name="storage errors")
                with bulk_transfer():
                    yield server, port, group
                watching.cancel()


def _watched() -> AbstractAsyncContextManager[object]:
    """Watch work that is not part of a watched copy, such as a user's listing."""
    return nullcontext() if current_copy() else watched_copy()


async def _key_file(master_key: bytes, passphrase: str) -> bytes:
    return await asyncio.to_thread(stored_key, master_key, passphrase, SystemClock().now())
