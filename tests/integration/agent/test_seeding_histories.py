"""Random sequences of deploys, app writes, crashes and moves never lose a write."""

import asyncio
import itertools
import random
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from agent.volumes.progress import Cancelled
from agent.volumes.seeding.entries import parent_of, with_parents
from agent.volumes.seeding.plan import OtherUsers
from tests.integration.agent.seeded_host import SeededHost, write_files, write_unnoticeably

pytestmark = pytest.mark.root

PATHS = ("a", "b", "c", "c/d", "c/e/f", "s.db", "s.db-wal", "pg/PG_VERSION", "pg/base/1")
DATABASES = (("s.db", "s.db-wal"), ("pg/PG_VERSION", "pg/base/1"))
STEPS = 14


class History:
    """Contents start with `T` for tracked, `U` for untracked and `A` for the app's."""

    def __init__(self, host: SeededHost, rng: random.Random) -> None:
        self.host, self.rng = host, rng
        self.versions: list[tuple[dict[str, str], dict[str, str]]] = []
        self.written: dict[str, str] = {}
        self.deleted: set[str] = set()
        self.touched: set[str] = set()
        self.forgotten: set[str] = set()
        self.is_written = False
        self.counter = itertools.count(100)
        self.log: list[object] = []

    def new_version(self) -> int:
        tracked: dict[str, str] = {"keep": "T000"}
        untracked: dict[str, str] = {}
        for path in self.rng.sample(PATHS, self.rng.randrange(len(PATHS))):
            if not any(_is_related(path, other) for other in (*tracked, *untracked)):
                files, letter = self.rng.choice(
                    ((tracked, "T"), (tracked, "T"), (untracked, "U"))
                )
                files[path] = f"{letter}{PATHS.index(path)}0{self.rng.randrange(2)}"
        self.versions.append((tracked, untracked))
        return len(self.versions) - 1

    def use_volume(self) -> None:
        """Let the app write, delete, rename, or change a mode."""
        root, files = self.host.root, self.host.files()
        path, other = self.rng.sample(PATHS, 2)
        action = self.rng.choice(("write", "write", "delete", "rename", "chmod"))
        self.log.append((action, path, other))
        if action == "write" and not (root / path).is_dir() and self._has_room(path, files):
            self.written[path] = content = f"A{next(self.counter)}"
            if path in files:
                write_unnoticeably(root / path, content)
            else:
                write_files(root, {path: content})
            self.deleted.discard(path)
            self.touched.add(path)
        elif path not in files:
            return
        elif action == "chmod":
            (root / path).chmod(0o600)
        elif action == "delete":
            (root / path).unlink()
            self._note_deletion(path)
        elif (
            action == "rename"
            and (root / other).parent.is_dir()
            and not (root / other).exists()
        ):
            (root / path).rename(root / other)
            self._note_deletion(path)
            write_unnoticeably(root / other, content := f"A{next(self.counter)}")
            self.written[other] = content
            self.deleted.discard(other)
            self.touched.add(other)

    def _has_room(self, path: str, files: dict[str, str]) -> bool:
        return not any(parent in files for parent in with_parents(parent_of(path)))

    def _note_deletion(self, path: str) -> None:
        if self.written.pop(path, None) is None and path not in self.forgotten:
            self.deleted.add(path)
        self.touched.add(path)

    async def deploy(self, version: int, *, crash_at: int | None = None) -> None:
        host, (tracked, untracked) = self.host, self.versions[version]
        self.log.append(("deploy", tracked, untracked, crash_at))
        before, steps = host.files(), itertools.count()

        def crash() -> None:
            if next(steps) == crash_at:
                raise Cancelled

        host.on_step = crash
        with suppress(Cancelled):
            await host.start(host.seed(tracked, untracked))
        host.on_step = lambda: None
        if crash_at is not None:  # it may fall between removing a file and making its directory
            directories = {d for path in tracked for d in with_parents(parent_of(path))}
            gone = {p for p in directories if not (host.root / p).exists()}
            before = {p: content for p, content in before.items() if p not in gone}
        self.check_writes(before)
        if crash_at is not None:
            host.restart()
            await self.deploy(self.rng.choice((version, self.rng.randrange(version + 1))))
        elif not self.touched:
            assert host.files() == tracked | untracked
            assert not (await host.state()).is_written
        elif self.written or self.deleted:
            assert (await host.state()).is_written
            self.is_written = True

    def check_writes(self, before: dict[str, str]) -> None:
        files = self.host.files()
        assert self.written.items() <= files.items()
        assert not self.deleted & files.keys()
        if self.is_written or self.written:
            untracked = {path for path, content in files.items() if content[0] == "U"}
            assert untracked <= before.keys()
            assert all(files[p] == before[p] for p in untracked if p.startswith("pg/P"))
            kept = {path for path, content in before.items() if content[0] == "U"}
            assert all((self.host.root / p).exists() for p in kept if not p.startswith("c/"))
        for database in DATABASES:
            is_database = database[0] in before or database[0] == "s.db"
            if is_database and self.written.keys() & database:
                assert [files.get(p) for p in database] == [before.get(p) for p in database]

    async def deploy_while_app_writes(self, version: int) -> None:
        host, write_at, steps = self.host, self.rng.randrange(70), itertools.count()
        self.log.append(("concurrent", self.versions[version], write_at))
        host.on_step = lambda: self.use_volume() if next(steps) == write_at else None
        host.others = OtherUsers(writable=frozenset({""}))
        await host.start(host.seed(*self.versions[version]))
        host.on_step, host.others = lambda: None, None
        assert self.written.items() <= host.files().items()
        assert not self.deleted & host.files().keys()
        await self.deploy(version)

    async def run(self) -> None:
        await self.deploy(current := self.new_version(), crash_at=self.rng.randrange(30))
        for _ in range(STEPS):
            event = self.rng.choice(
                ("app", "app", "new", "new", "old", "crash", "race", "move")
            )
            if event == "app":
                self.use_volume()
            elif event == "move":
                self.log.append("move")
                await self.deploy(current)
                await self.host.replace_by_copy(is_move=self.rng.random() < 0.5)
                # The new record knows only the tracked files of the current seed.
                self.deleted &= self.versions[current][0].keys()
                self.forgotten = self.host.files().keys() - self.versions[current][0].keys()
                self.is_written = False
                await self.deploy(current)
            elif event == "race":
                await self.deploy_while_app_writes(current := self.new_version())
            else:
                is_rollback = event == "old"
                current = (
                    self.rng.randrange(len(self.versions))
                    if is_rollback
                    else self.new_version()
                )
                await self.deploy(
                    current, crash_at=self.rng.randrange(70) if event == "crash" else None
                )
                if event != "crash":
                    self.check_updates(current)

    def check_updates(self, version: int) -> None:
        """Check that tracked files the app did not touch match the seed."""
        files, tracked = self.host.files(), self.versions[version][0]
        for path in {"a", "b"} - self.touched - self.unknown(files):
            if path in tracked:
                assert files.get(path) == tracked[path]

    def unknown(self, files: dict[str, str]) -> set[str]:
        """After a move, a file that is not in the seed counts as the app's."""
        return set(files) if "move" in self.log and self.touched else set()


def _is_related(first: str, second: str) -> bool:
    return first in with_parents(second) or second in with_parents(first)


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, 1000, 2000])
async def test_no_history_loses_a_write_or_mixes_databases(first: int) -> None:
    for number in range(first, first + 15):
        directory = Path(tempfile.mkdtemp(dir="/dev/shm"))  # fsync is free on tmpfs
        history = History(SeededHost(directory), random.Random(number))
        try:
            await history.run()
        except AssertionError as error:
            error.add_note("\n".join(map(str, (f"history {number}", *history.log))))
            raise
        finally:
            await asyncio.to_thread(shutil.rmtree, directory)
