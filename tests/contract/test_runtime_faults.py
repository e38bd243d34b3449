"""The runtime with a runc, crun or conmon that hangs or dies, and with errors of the host."""

import asyncio
import errno
import itertools
import os
import signal
import threading
from unittest.mock import Mock

import pytest

from agent.runtime import start_slots
from agent.runtime.oci import cgroups, conmon, deadlines, pidfd
from agent.runtime.oci.oci_program import OciProgram
from agent.runtime.oci.runtime import OciRuntime
from agent.runtime.oci.spec.process_spec import ExecRequest, exec_process
from agent.runtime.runtime import ExecSpec, ProbeNotRun
from shoal.common.aio.concurrent import alongside, run_all
from shoal.common.clock import SystemClock
from shoal.common.linux import libc
from shoal.common.linux.process_files import process_file
from shoal.model.errors import Unavailable
from tests.contract.test_runtime import make, parent, program, rootfs, runtime
from tests.polling import until

__all__ = ["make", "parent", "program", "rootfs", "runtime"]

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(60)]


@pytest.fixture(autouse=True)
def short_deadlines(monkeypatch):
    monkeypatch.setattr(deadlines, "_ASLEEP_SECONDS", 2)
    monkeypatch.setattr(start_slots, "_HELD_SECONDS", 0.1)


@pytest.fixture
def before_calls(tmp_path, monkeypatch, runtime, program):
    """Sets shell commands that run before each call of the OCI runtime."""
    real, wrapper = runtime._programs.choose(program).path, tmp_path / "wrapper"

    def wrap(commands):
        wrapper.write_text(f'#!/bin/sh\n{commands}\nexec {real} "$@"\n')
        wrapper.chmod(0o755)
        monkeypatch.setattr(OciProgram, "path", str(wrapper))

    return wrap


@pytest.fixture
async def running(runtime, make):
    request, bundle = make("sleep", "60")
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    return bundle, exec_process(request, ExecRequest(args=("echo",)))


async def test_hung_calls_are_ended_and_leave_no_process(
    runtime, make, running, before_calls, tmp_path
):
    bundle, process = running
    before_calls(f"sleep 60 & echo $$ $! >>{tmp_path}/hung; wait")
    _, new = make("echo")

    async def error_of(call):
        with pytest.raises(Unavailable) as raised:
            await call
        return raised.type

    calls = (
        runtime.create(new),
        runtime.exec(bundle.id, ExecSpec(id="e" * 64, process=process)),
        runtime.pause(bundle.id),
        runtime.update(bundle.id, {}),
        runtime.probe(bundle.id, process, 1),
    )
    assert await run_all(map(error_of, calls)) == [deadlines.CallHung] * 4 + [ProbeNotRun]
    hung = (tmp_path / "hung").read_text().split()
    await until(lambda: not any(process_file(pid, "cmdline") for pid in hung))
    assert conmon.find(new.directory, new.id) is None
    before_calls("")
    await runtime.create(new)


async def test_busy_call_is_not_taken_for_hung(runtime, make, before_calls):
    before_calls("nice -n 19 timeout 3 sh -c 'while :; do :; done'")
    await runtime.create(make("echo")[1])


async def test_start_of_a_stopped_init_ends(runtime, make):
    _, bundle = make("echo")
    os.kill(await runtime.create(bundle), signal.SIGSTOP)
    with pytest.raises(Unavailable, match="start of container"):
        await runtime.start(bundle.id)


async def test_exit_is_noticed_although_conmon_hangs(runtime, running):
    bundle, _ = running
    os.kill(conmon.read_pid(bundle.directory), signal.SIGSTOP)
    await runtime.kill(bundle.id, signal.SIGKILL)
    assert (await runtime.wait(bundle.id)).lost


async def test_killed_conmon_is_noticed_also_after_adoption(runtime, running):
    bundle, _ = running
    assert not runtime.has_lost_monitor(bundle.id)
    os.kill(conmon.read_pid(bundle.directory), signal.SIGKILL)
    await until(lambda: runtime.has_lost_monitor(bundle.id))
    async with OciRuntime(runtime._settings, SystemClock()) as restarted:
        assert (await restarted.adopt(bundle)).running
        await until(lambda: restarted.has_lost_monitor(bundle.id))


async def test_host_errors_pass_for_no_exit_and_lose_none(runtime, make, monkeypatch):
    def fail_every_other(module, name):
        real, fails = getattr(module, name), itertools.cycle((True, False))

        def call(*arguments, **options):
            if next(fails):
                raise OSError(errno.ENOMEM, "Cannot allocate memory")
            return real(*arguments, **options)

        monkeypatch.setattr(module, name, call)

    fail_every_other(libc, "pidfd_open")
    fail_every_other(conmon, "read_exit")
    _, bundle = make("sleep", "60")
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    async with OciRuntime(runtime._settings, SystemClock()) as restarted:
        assert (await restarted.adopt(bundle)).running
    await runtime.kill(bundle.id, signal.SIGKILL)
    assert (await runtime.wait(bundle.id)).code == 137


async def test_probe_whose_runtime_dies_has_no_result(runtime, running, before_calls):
    bundle, process = running
    for fault in ("kill -9 $$", "echo cannot fork; exit 2"):
        before_calls(fault)
        with pytest.raises(ProbeNotRun):
            await runtime.probe(bundle.id, process, 5)
    assert not list((runtime._settings.root / "probes").iterdir())


async def test_probe_fails_through_the_containers_own_fault(runtime, running, rootfs):
    bundle, process = running
    (rootfs / "garbage").write_bytes(b"\0\1\2")
    (rootfs / "garbage").chmod(0o755)
    commands = ("nosuch", "/bin", "/garbage", "/garbage/below")
    for change in (*({"args": [name]} for name in commands), {"cwd": "/garbage"}):
        assert (await runtime.probe(bundle.id, process | change, 5))[0] > 0
    pids = cgroups.detect().directory("pids", bundle.spec["linux"]["cgroupsPath"])
    (pids / "pids.max").write_text("1")
    forking = process | {"args": ["sh", "-c", "sleep 0 & wait"]}
    assert (await runtime.probe(bundle.id, forking, 5))[0] > 0


async def test_probe_needs_no_thread_and_leaves_no_descriptor(runtime, running, monkeypatch):
    bundle, process = running
    descriptors = set(os.listdir("/proc/self/fd"))
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", None)
        patch.setattr(asyncio, "to_thread", None)
        assert await runtime.probe(bundle.id, process, 5) == (0, b"\n")
    hanging = process | {"args": ["sh", "-c", "sleep 60; true"]}
    assert await runtime.probe(bundle.id, hanging, 0.1) == (-1, b"")
    assert set(os.listdir("/proc/self/fd")) <= descriptors
    await until(lambda: runtime.pids(bundle.id), lambda pids: len(pids) == 1)


async def test_slow_runtime_does_not_use_up_a_probes_timeout(runtime, running, before_calls):
    bundle, process = running
    before_calls("nice -n 19 timeout 2.5 sh -c 'while :; do :; done'")
    slow = process | {"args": ["sleep", "0.3"]}
    assert await runtime.probe(bundle.id, slow, 2) == (0, b"")


async def test_probe_is_not_blocked_by_its_own_output(runtime, running):
    bundle, process = running
    code, output = await runtime.probe(bundle.id, process | {"args": ["seq", "200000"]}, 20)
    assert (code, output[:4], len(output)) == (0, b"1\n2\n", 4096)
    code, output = await runtime.probe(bundle.id, process | {"args": ["yes"]}, 0.3)
    assert (code, len(output)) == (-1, 4096)


async def test_probe_ends_although_its_background_process_has_the_output(
    runtime, running, program
):
    bundle, process = running
    leaving = process | {"args": ["sh", "-c", "sleep 30 & echo fine"]}
    code = 0 if program == "crun" else -1  # runc itself waits for the end of the output
    assert await runtime.probe(bundle.id, leaving, 2) == (code, b"fine\n")


async def test_cancelled_probe_leaves_no_process_or_file(runtime, running):
    bundle, process = running
    async with alongside(runtime.probe(bundle.id, process | {"args": ["sleep", "60"]}, 60)):
        await until(lambda: runtime.pids(bundle.id), lambda pids: len(pids) > 1)
    await until(lambda: runtime.pids(bundle.id), lambda pids: len(pids) == 1)
    assert not list((runtime._settings.root / "probes").iterdir())


@pytest.mark.parametrize(("module", "call"), [(os, "pipe"), (libc, "pidfd_open")])
async def test_probe_without_descriptors_leaves_nothing(
    runtime, running, monkeypatch, module, call
):
    bundle, process = running
    descriptors, pids = set(os.listdir("/proc/self/fd")), set(pidfd._children(os.getpid()))
    with monkeypatch.context() as patch:
        patch.setattr(
            module, call, Mock(side_effect=OSError(errno.EMFILE, "Too many open files"))
        )
        with pytest.raises(OSError, match="Too many"):
            await runtime.probe(bundle.id, process | {"args": ["sleep", "60"]}, 5)
    await until(lambda: set(pidfd._children(os.getpid())) <= pids)
    await until(lambda: runtime.pids(bundle.id), lambda pids: len(pids) == 1)
    assert set(os.listdir("/proc/self/fd")) <= descriptors
    assert not list((runtime._settings.root / "probes").iterdir())


async def test_start_deletes_the_probe_files_of_a_crashed_agent(runtime):
    probes = runtime._settings.root / "probes"
    (probes / "of-0.5.0").mkdir(parents=True)
    for name in ("of-0.5.0/process.json", "0123.json"):
        (probes / name).write_text('{"env": ["PASSWORD=secret"]}')
    async with OciRuntime(runtime._settings, SystemClock()):
        assert not list(probes.glob("*"))


async def test_half_written_pid_file_of_runc_is_deleted(runtime, running, before_calls):
    bundle, process = running
    before_calls('touch "$(dirname "$5")/.$(basename "$5")"; kill -9 $$')
    with pytest.raises(ProbeNotRun):
        await runtime.probe(bundle.id, process, 5)
    assert not list((runtime._settings.root / "probes").iterdir())
