"""A task starts with its predecessor's files, unless those keep its program from starting."""

import asyncio
import errno
import os
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from msgspec.structs import replace

from agent.engine.files import layer_files
from agent.engine.files.handover import left_in
from agent.engine.health.health_check import Health
from agent.engine.records import Attempt, LayerHistory
from agent.engine.tasks.earlier_runs import has_files, history_after
from agent.runtime.oci import conmon
from agent.runtime.runtime import Exit
from agent.runtime.task_controller import RuntimeFailure
from shoal.model.assignment import Assignments, FileSource
from shoal.model.container import ContainerConfig
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import TaskState
from shoal.model.volumes.container_data import LeftBecause
from tests.containers import CREATED_AT, make_container, make_record
from tests.polling import until
from tests.unit.agent.engine.files.test_handover import files, layer, write
from tests.unit.agent.engine.test_task_containers import TASK, Bench

POSTS = {"app/db.json": "posts"}


class Restart(Bench):
    """A new task whose program has a health check, and the crashed container before it.

    The program gets its files and the number of its start. It returns an exit code, or None to
    become healthy. `starts` has the files that each start has seen.
    """

    def __init__(self, path, program, old_files):
        super().__init__(path)
        self.clock, self.starts, self._program = self.process.clock, [], program
        self.container.change(config=ContainerConfig(labels={APP_LABEL: "blog"}))
        self.old = make_container(path, make_record("old", status="exited", owner="old"))
        self.old.change(layer=LayerHistory(ready_at=CREATED_AT - timedelta(days=9000)))
        self.old.change_state(
            started_at=CREATED_AT, finished_at=CREATED_AT + timedelta(hours=1), exit_code=1
        )
        self.registry.add(self.old)
        for name, text in old_files.items():
            write(self.old, name, text)
            os.utime(layer(self.old) / name, (CREATED_AT.timestamp(),) * 2)
        for container in (self.old, self.container):
            container.directory.mkdir(parents=True, exist_ok=True)
            container.bundle.mkdir(parents=True, exist_ok=True)
            (container.bundle / conmon.CONFIG).touch()
        task = replace(TASK, files_from=FileSource(task="old"))
        self.controller._assignments = lambda: Assignments(tasks={TASK.id: task})
        self.process.reset_health = self._run

    def _run(self, container):
        self.starts.append(files(container))
        code = self._program(self.starts[-1], len(self.starts))
        container.health = Health(status="healthy" if code is None else "starting")
        if code is not None:
            self.process.ended.set_result(
                Exit(code=code, finished_at=container.state.started_at)
            )

    def replace_task(self, path, name):
        """Go on with the slot's next task, which is to get the same container's files."""
        task = replace(TASK, id=name, files_from=FileSource(task="old"))
        record = make_record(name, name=name, owner=name, config=self.container.record.config)
        self.container = make_container(path, record)
        (self.container.bundle / conmon.CONFIG).touch()
        self.registry.add(self.container)
        self.controller = self.controller_of(task, lambda: Assignments(tasks={name: task}))

    def left(self):
        return [(left.because, left.paths) for left in left_in(self.registry)]


@asynccontextmanager
async def restart(path, program, old_files=POSTS):
    bench = Restart(path, program, old_files)
    async with bench.lifecycle, asyncio.timeout(60):
        yield bench


async def test_task_continues_with_files_of_any_kind(tmp_path):
    async with restart(tmp_path, lambda *_: None) as task:
        await task.controller.start()
        assert (task.starts, task.controller.state().has_files) == ([POSTS], True)
        assert not has_files(task.old)


async def test_crash_is_reported_without_a_search(tmp_path):
    async with restart(tmp_path, lambda *_: None) as task:
        await task.controller.start()
        task.process.ended.set_result(Exit(code=1, finished_at=task.clock.now()))
        await until(lambda: not task.container.state.running, pause=0)
        with pytest.raises(RuntimeFailure):
            await task.controller.wait()
        task.data_watch.search_ended.assert_not_called()
        assert task.controller.state().has_files


@pytest.mark.parametrize(
    ("name", "text", "code"),
    [
        ("app/tmp/pids/server.pid", "1", 1),  # Rails
        ("usr/local/apache2/logs/httpd.pid", "1\n", 0),
        ("tmp/.X99-lock", "        25\n", 139),
        ("app/server.pid", "", 1),
        ("tmp/worker.lock", "", 1),
        ("srv/app/RUNNING_PID", "1", 255),  # Play
    ],
)
async def test_stale_pid_file_is_removed_and_the_rest_is_kept(tmp_path, name, text, code):
    def program(found, _):
        return code if name in found else None

    async with restart(tmp_path, program, POSTS | {name: text}) as task:
        await task.controller.start()
        assert task.container.state.running
        assert (task.starts[1:], task.left()) == ([POSTS], [])


async def test_files_get_as_much_time_to_become_healthy_as_the_trial_without_them(tmp_path):
    def program(*_):
        slow_starts = task.controller._slow_starts
        if slow_starts.allowed_seconds(TASK) >= 4:
            return None
        slow_starts.failed(TASK, 3)
        return 1

    async with restart(tmp_path, program) as task:
        await task.controller.start()
        assert (task.starts, task.left()) == ([POSTS, {}, POSTS], [])
        assert not task.controller._slow_starts.allowed_seconds(TASK)


async def test_unknown_lock_leads_to_a_clean_start_that_leaves_the_files(tmp_path):
    locked = POSTS | {"app/install.lock": ""}
    async with restart(tmp_path, lambda found, _: 1 if found else None, locked) as task:
        await task.controller.start()
        assert task.container.state.running
        assert (task.starts, files(task.old)) == ([locked, {}, locked, {}], locked)
        assert task.left() == [(LeftBecause.FAILED_START, ("/app/db.json",))]


async def test_files_are_kept_if_the_database_returns_during_the_trial(tmp_path):
    async with restart(tmp_path, lambda _, start: 1 if start == 1 else None) as task:
        await task.controller.start()
        assert (task.starts, task.left()) == ([POSTS, {}, POSTS], [])


async def test_files_wait_for_the_next_task_if_the_trial_fails_too(tmp_path):
    async with restart(tmp_path, lambda *_: 1) as task:
        with pytest.raises(RuntimeFailure):
            await task.controller.start()
        assert (task.starts, files(task.old), task.left()) == ([POSTS, {}], POSTS, [])
        assert (has_files(task.old), task.controller.state().has_files) == (True, False)


async def test_crash_loop_goes_on_after_a_failed_trial(tmp_path):
    async with restart(tmp_path, lambda _, start: 1 if start <= 4 else None) as task:
        for name in ("second", "third"):
            with pytest.raises(RuntimeFailure):
                await task.controller.start()
            task.replace_task(tmp_path, name)
        await task.controller.start()
        assert (task.starts, task.left()) == ([POSTS, {}, POSTS, {}, POSTS], [])


async def test_slow_launch_does_not_count_as_the_programs_run(tmp_path):
    async with restart(tmp_path, lambda *_: None) as task:
        launch = task.process.launch

        async def launch_slowly(container):
            await asyncio.sleep(0.6)
            await launch(container)
            crash = Exit(code=1, finished_at=container.state.started_at)
            asyncio.get_running_loop().call_later(0.05, task.process.ended.set_result, crash)

        async def no_pids(_):
            return ()

        task.process.launch, task.process.pids = launch_slowly, no_pids
        task.process.reset_health = lambda _: None  # it has no check, and opens no port
        with pytest.raises(RuntimeFailure):
            await task.controller.start()
        assert files(task.old) == POSTS


async def test_recognized_data_gets_no_clean_start(tmp_path):
    async with restart(tmp_path, lambda found, _: 1 if found else None) as task:
        task.old.change(data_paths=("/app/db.json",))
        with pytest.raises(RuntimeFailure):
            await task.controller.start()
        assert (task.starts, task.controller.state().has_files) == ([POSTS], True)


async def test_program_that_has_never_run_for_long_is_started_once(tmp_path):
    async with restart(tmp_path, lambda *_: 1) as task:
        task.old.change_state(finished_at=CREATED_AT + timedelta(seconds=1))
        with pytest.raises(RuntimeFailure):
            await task.controller.start()
        assert task.starts == [POSTS]


async def test_container_of_another_image_gets_no_files(tmp_path):
    async with restart(tmp_path, lambda *_: None) as task:
        task.old.change(image_id="sha256:other")
        await task.controller.start()
        assert (task.starts, files(task.old)) == ([{}], POSTS)


@pytest.mark.parametrize(
    ("name", "left"),
    [("app/db.json", [(LeftBecause.MOVED, ("/app/db.json",))]), ("app/access.log", [])],
)
async def test_task_that_moves_to_another_node_reports_what_it_has_written(
    tmp_path, name, left
):
    def program(*_):
        write(task.container, "www/index.html", "made at each start")

    async with restart(tmp_path, program, {name: "text"}) as task:
        await task.controller.start()
        moving = replace(TASK, is_moving=True)
        task.controller._assignments = lambda: Assignments(tasks={TASK.id: moving})
        await task.controller.shutdown()
        assert task.left() == left


async def test_restart_without_a_manager_removes_a_pid_file_that_has_failed_one(tmp_path):
    async with restart(tmp_path, lambda *_: None, POSTS | {"run/web.pid": "1"}) as task:
        await task.controller.start()
        task.process.ended.set_result(Exit(code=1, finished_at=task.container.state.started_at))
        await until(lambda: not task.container.state.running, pause=0)
        task.container.change(restart_count=1)
        await task.controller._restart(task.container)
        assert task.starts[-1] == POSTS


async def test_files_are_found_if_the_last_task_ended_before_it_had_moved_them(tmp_path):
    async with restart(tmp_path, lambda *_: None) as task:
        between = make_container(tmp_path, make_record("between", owner="between"))
        between.directory.mkdir(parents=True, exist_ok=True)
        between.change(layer=history_after(task.old))
        assert (between.record.layer.attempt, has_files(between)) == (Attempt.FILES, True)
        task.registry.add(between)
        assigned = replace(TASK, files_from=FileSource(task="between"))
        task.controller._assignments = lambda: Assignments(tasks={TASK.id: assigned})
        await task.controller.start()
        assert task.starts == [POSTS]


async def test_copy_on_a_full_disk_leaves_the_files_for_the_owner(tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(layer_files, "copy_content", fail)
    async with restart(tmp_path, lambda *_: None) as task:
        task.old.change_state(status="running", started_at=CREATED_AT + timedelta(minutes=1))
        assigned = replace(TASK, files_from=FileSource(task="old"))
        tasks = {TASK.id: assigned, "old": replace(TASK, desired_state=TaskState.RUNNING)}
        await task.controller_of(TASK, lambda: Assignments(tasks=tasks)).start()
        task.old.change_state(status="exited")
        assert (task.starts, files(task.old)) == ([{}], POSTS)
        assert task.left() == [(LeftBecause.FAILED_COPY, ("/app/db.json",))]
