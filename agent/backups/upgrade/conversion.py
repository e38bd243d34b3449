"""Makes the files of a new major version from a dump of the old ones, and compares the two.

The old server runs on a copy. So nothing here changes the volume, and its service may start
again at any moment. On the volume itself, a killed server would empty unlogged tables, and a
forgotten one could run beside the service.
"""

import asyncio
import gzip
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress
from pathlib import Path

from agent.backups.databases.own_files import OWN_FILES
from agent.backups.databases.postgres import POSTGRES
from agent.backups.files import other_files
from agent.backups.scripts import Script, ScriptFailed, last_lines
from agent.backups.temporary_service import SERVER_WAIT_SECONDS, TemporaryService
from agent.backups.upgrade import census, files
from agent.engine.container import Container
from agent.engine.execs import Execs
from shoal.common.aio.child_processes import child_process
from shoal.common.aio.copy_watch import counted, in_watched_thread
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.apps.data_upgrades import DataSwitch
from shoal.model.backups.volume_jobs import DumpLoader, Servers
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY, DumpFormat

_OWN = OWN_FILES[DumpFormat.POSTGRES]
_CHUNK_BYTES = 256 << 10


class Conversion:
    """Runs once, in the empty directory `scratch`. `report` is called with each step.

    Attributes:
        result: the directory with the volume's new files.
        warnings: what the user has to know about them.
    """

    def __init__(
        self,
        execs: Execs,
        new_service: Callable[[DumpLoader], TemporaryService],
        switch: DataSwitch,
        servers: Servers,
        scratch: Path,
        report: Callable[[str], None],
    ) -> None:
        self._execs = execs
        self._new_service = new_service
        self._switch = switch
        self._servers = servers
        self._scratch = scratch
        self._report = report
        self._outer, self._inner = scratch / "outer", scratch / "inner"
        self._dump = scratch / "dump.gz"
        self._old = f"PostgreSQL {switch.present.major}"
        self._new = f"PostgreSQL {switch.wanted.major}"
        self.result = scratch / FILES_DIRECTORY
        self.warnings: list[str] = []

    async def run(self, volume: Path) -> str:
        """Convert the files in `volume`; return what was compared."""
        self._report(f"copying the files of {self._old}")
        await _copy(volume, self._outer)
        before = await self._read_old()
        await uninterrupted(in_watched_thread(self._keep_other_files))
        try:
            await self._load(before, is_repair=False)
        except ScriptFailed as error:
            if error.status != POSTGRES.repairable_status:
                raise
            await self._load(before, is_repair=True)
        # A new start reads what is really on the disk.
        self._report("comparing the data, and running the health check")
        service = self._new_service(self._servers.new)
        service.checks_health = True
        async with service.running(self._switch.volume, self.result) as container:
            census.check_same(before, await self._census(container, self._new))
        if service.bypassed:
            self.warnings.append(f"no health check ran before the swap: {service.bypassed}")
        return census.summary(before)

    async def _read_old(self) -> census.Census:
        self._report(f"dumping {self._old}")
        present, old = self._switch.present, self._servers.old
        system = str(await asyncio.to_thread(files.system_identifier, self._outer, present))
        async with self._new_service(old).running(self._switch.volume, self._outer) as server:
            title = f"the check of {self._old}"
            check = self._script(server, title, census.CHECK_SERVER, SHOAL_SYSTEM=system)
            await check.run_after_recovery()
            title = f"the dump of {self._old}"
            dump = self._script(server, title, POSTGRES.dump, SHOAL_UPGRADE="1")
            with gzip.open(self._dump, "wb", compresslevel=1) as file:
                async with aclosing(dump.read(old.settings.timeout)) as chunks:
                    async for chunk in counted(chunks):
                        await uninterrupted(asyncio.to_thread(file.write, chunk))
            if dump.doubts:
                raise FailedPrecondition("; ".join(dump.doubts))
            self.warnings += (*check.warnings, *dump.warnings)
            return await self._census(server, self._old)

    def _keep_other_files(self) -> None:
        """Delete the database from the copy, and set the rest of its directory aside."""
        old, new = self._switch.present.directory, self._switch.wanted.directory
        other_files.take_out(self._outer, old, _OWN, self._inner)
        if old and old != new:
            with suppress(OSError):  # a parent has other files
                for directory in (Path(old), *Path(old).parents[:-1]):
                    (self._outer / directory).rmdir()

    async def _load(self, before: census.Census, *, is_repair: bool) -> None:
        self._report(f"loading the dump into {self._new}")
        await self._create_database()
        service, has_started = self._new_service(self._servers.new), False
        try:
            async with service.running(self._switch.volume, self.result) as server:
                await self._script(server, f"the start of {self._new}", "").run()
                has_started = True
                env = {"SHOAL_UPGRADE": "1", "SHOAL_REPAIR": "1" if is_repair else ""}
                title = f"loading the dump into {self._new}"
                load = self._script(server, title, POSTGRES.load, **env)
                await load.write(self._dumped())
                env = {"SHOAL_SCHEMAS": census.public_schemas(before)}
                await self._script(server, title, census.PUBLIC_SCHEMAS, **env).run()
        except FailedPrecondition as error:
            if has_started:
                raise
            raise FailedPrecondition(
                f"{self._new} does not work with the settings in the data directory; correct"
                f" them there, or with ALTER SYSTEM: {error}"
            ) from error
        self.warnings += load.warnings

    async def _create_database(self) -> None:
        """Let the image create an empty database, and give that the old one's settings."""
        wanted, inner = self._switch.wanted, self._scratch / "settings"
        await _copy(self._outer, self.result)
        await _copy(self._inner, inner)
        service = self._new_service(self._servers.new)
        service.directory = wanted.directory
        async with service.running(self._switch.volume, self.result) as server:
            await self._script(server, f"the start of {self._new}", "").run()
        if not await asyncio.to_thread(files.has_files, self.result, wanted):
            raise FailedPrecondition(
                f"the new image has not created a database of {self._new} in the volume: check"
                " PGDATA and the mount path"
            )
        data = self.result / wanted.directory
        await uninterrupted(
            in_watched_thread(other_files.put_back, inner, data, _OWN, lambda _: True)
        )

    async def _dumped(self) -> AsyncIterator[bytes]:
        with gzip.open(self._dump) as file:
            while chunk := await uninterrupted(asyncio.to_thread(file.read, _CHUNK_BYTES)):
                yield chunk

    async def _census(self, server: Container, name: str) -> census.Census:
        script = self._script(server, f"counting the rows in {name}", census.CENSUS)
        async with aclosing(script.read(self._servers.new.settings.timeout)) as chunks:
            return census.parse_census(b"".join([chunk async for chunk in chunks]))

    def _script(self, server: Container, title: str, work: str, **env: str) -> Script:
        env["SHOAL_WAIT"] = str(SERVER_WAIT_SECONDS)
        return Script(self._execs, server, title, POSTGRES.script(work), env)


async def _copy(source: Path, target: Path) -> None:
    await uninterrupted(in_watched_thread(other_files.remove, target))
    command = ("cp", "--archive", "--reflink=auto", "--", str(source), str(target))
    async with child_process(*command, stderr=PIPE) as process:
        _, said = await process.communicate()
    if process.returncode:
        reason = last_lines(said.decode(errors="replace"), {})
        raise FailedPrecondition(f"the volume's files could not be copied: {reason}")
