"""The container runtime contract, checked with the OCI driver on the real kernel."""

import asyncio
import os
import secrets
import signal
import stat
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.engine.mounts.host_flags import fit_local_bind, fit_remote_bind
from agent.plugins.mount_children import MountChildren
from agent.runtime.oci import cgroups, conmon
from agent.runtime.oci.runtime import OciRuntime, OciSettings
from agent.runtime.oci.spec.process_spec import ExecRequest, exec_process
from agent.runtime.oci.spec.request import ContainerRequest, ResolvedMount
from agent.runtime.runtime import (
    STDERR,
    STDOUT,
    Attachment,
    Bundle,
    ExecSpec,
    Runtime,
)
from agent.runtime.task_controller import RuntimeFailure
from shoal.common.clock import SystemClock
from shoal.common.linux import libc
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.errors import Conflict, FailedPrecondition, NotFound
from tests.contract.busybox import make_bundle, make_request, make_rootfs
from tests.contract.oci_programs import program, states
from tests.polling import until

__all__ = ["program"]

pytestmark = [pytest.mark.root, pytest.mark.timeout(30)]

Make = Callable[..., tuple[ContainerRequest, Bundle]]


@pytest.fixture
def parent() -> str:
    return f"/shoaltest-{secrets.token_hex(3)}"


@pytest.fixture
async def runtime(tmp_path: Path, parent: str, program: str) -> AsyncIterator[OciRuntime]:
    settings = OciSettings(root=tmp_path / "run", cgroup_parent=parent, program=program)
    try:
        async with OciRuntime(settings, SystemClock()) as made:
            yield made
            for container in list(made.containers()):
                await made.delete(container)
        assert states(tmp_path / "run") == []
    finally:
        hierarchies = cgroups.detect()
        left = [p for p in hierarchies.directory("pids", parent).glob("*") if p.is_dir()]
        cgroups.kill_all(hierarchies, parent)
        await until(lambda: cgroups.remove(hierarchies, parent), seconds=5)
        assert [path.name for path in left] in ([], ["conmon"])


@pytest.fixture
def rootfs(tmp_path: Path) -> Path:
    return make_rootfs(tmp_path / "rootfs")


@pytest.fixture
def make(tmp_path: Path, rootfs: Path, parent: str) -> Make:
    def made(
        *command: str, host: HostConfig | None = None, config: ContainerConfig | None = None
    ) -> tuple[ContainerRequest, Bundle]:
        request = make_request(rootfs, parent, *command, host=host, config=config)
        return request, make_bundle(request, tmp_path / "containers")

    return made


async def run(runtime: Runtime, bundle: Bundle) -> tuple[int, str, str]:
    """Create, attach, start, and read to the end. Return exit code, stdout and stderr."""
    await runtime.create(bundle)
    attachment = await runtime.attach(bundle.id)
    await runtime.start(bundle.id)
    said = await collect(attachment)
    ended = await runtime.wait(bundle.id)
    return ended.code, said[STDOUT].decode(), said[STDERR].decode()


async def collect(attachment: Attachment) -> dict[int, bytes]:
    said = {STDOUT: bytearray(), STDERR: bytearray()}
    async for stream, data in attachment:
        said[stream] += data
    return {stream: bytes(data) for stream, data in said.items()}


async def read_until(attachment: Attachment, marker: bytes) -> bytes:
    said = b""
    async for _, data in attachment:
        said += data
        if marker in said:
            return said
    raise AssertionError(f"{marker!r} never came, but {said!r}")


async def test_output_and_exit_code_are_kept(runtime: OciRuntime, make: Make) -> None:
    _, bundle = make("sh", "-c", "echo out; echo err >&2; exit 42")
    assert await run(runtime, bundle) == (42, "out\n", "err\n")
    lines = (bundle.directory / "log").read_text().splitlines()
    assert sorted(line.split(" ", 1)[1] for line in lines) == ["stderr F err", "stdout F out"]
    await runtime.delete(bundle.id)
    await runtime.delete(bundle.id)
    with pytest.raises(NotFound):
        await runtime.wait(bundle.id)


async def test_output_reaches_attached_clients_when_logging_is_off(
    runtime: OciRuntime, make: Make
) -> None:
    _, bundle = make("echo", "out")
    unkept = replace(bundle, log_kept=False)
    assert await run(runtime, unkept) == (0, "out\n", "")
    assert not (unkept.directory / "log").exists()
    await runtime.delete(unkept.id)


async def test_container_can_be_recreated_in_the_same_directory(
    runtime: OciRuntime, make: Make
) -> None:
    _, bundle = make("sh", "-c", "echo again")
    for _ in range(2):
        assert (await run(runtime, bundle))[:2] == (0, "again\n")
        await runtime.delete(bundle.id)
    assert (bundle.directory / "log").read_text().count("again") == 2


@pytest.mark.parametrize("then", [signal.SIGCONT, signal.SIGKILL])
async def test_attached_container_starts_only_once_conmon_has_its_client(
    runtime: OciRuntime, make: Make, then: int
) -> None:
    """A starved conmon could otherwise see the exit first, and send the output to nobody."""
    _, bundle = make("sh", "-c", "echo early")
    await runtime.create(bundle)
    monitor = conmon.read_pid(bundle.directory)
    async with asyncio.TaskGroup() as group:
        os.kill(monitor, signal.SIGSTOP)
        try:
            attachment = await runtime.attach(bundle.id)
            starting = group.create_task(runtime.start(bundle.id))
            started, _ = await asyncio.wait([starting], timeout=0.2)
        finally:
            os.kill(monitor, then)
    assert not started
    assert (await collect(attachment))[STDOUT] == (
        b"early\n" if then == signal.SIGCONT else b""
    )


@pytest.mark.parametrize(
    ("word", "code", "text"),
    [
        ("/nosuch", 127, 'exec: "/nosuch": stat /nosuch: no such file or directory'),
        ("nosuch", 127, 'exec: "nosuch": executable file not found in $PATH'),
        ("/etc/passwd", 126, 'exec: "/etc/passwd": permission denied'),
    ],
)
async def test_invalid_command_is_reported_in_dockers_words(
    runtime: OciRuntime, make: Make, program: str, word: str, code: int, text: str
) -> None:
    _, bundle = make(word)
    with pytest.raises(RuntimeFailure) as failure:
        await runtime.create(bundle)
    assert failure.value.exit_code == code
    assert str(failure.value) == (
        "failed to create task for container: failed to create shim task: OCI runtime create "
        f"failed: {program} create failed: unable to start container process: {text}: unknown"
    )
    assert not runtime.containers()


async def test_signals_and_pause_require_the_right_state(
    runtime: OciRuntime, make: Make
) -> None:
    _, bundle = make("sh", "-c", "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done")
    await runtime.create(bundle)
    with pytest.raises(Conflict):
        await runtime.kill(bundle.id, signal.SIGTERM)
    attachment = await runtime.attach(bundle.id)
    await runtime.start(bundle.id)
    with pytest.raises(Conflict):
        await runtime.start(bundle.id)
    await read_until(attachment, b"ready")
    await runtime.pause(bundle.id)
    with pytest.raises(Conflict):
        await runtime.pause(bundle.id)
    await runtime.resume(bundle.id)
    assert len(await runtime.pids(bundle.id)) in {1, 2}
    await runtime.kill(bundle.id, signal.SIGTERM)
    assert (await runtime.wait(bundle.id)).code == 7
    with pytest.raises(Conflict):
        await runtime.kill(bundle.id, signal.SIGTERM)
    with pytest.raises(Conflict):
        await runtime.attach(bundle.id)


async def test_a_throttled_container_is_paused_and_resumed(
    runtime: OciRuntime, make: Make
) -> None:
    """A process freezes only once it runs again, and crun does not wait for that."""
    _, bundle = make("sh", "-c", "while :; do :; done", host=HostConfig(nano_cpus=200_000_000))
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    for _ in range(10):
        await runtime.pause(bundle.id)
        await runtime.resume(bundle.id)
    await runtime.pause(bundle.id)
    await runtime.kill(bundle.id, signal.SIGKILL)
    assert (await runtime.wait(bundle.id)).code == 137


async def test_a_paused_container_can_be_killed(runtime: OciRuntime, make: Make) -> None:
    _, bundle = make("sleep", "60")
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    await runtime.pause(bundle.id)
    await runtime.kill(bundle.id, signal.SIGKILL)
    assert (await runtime.wait(bundle.id)).code == 137


async def test_stdin_is_passed_and_half_closed(runtime: OciRuntime, make: Make) -> None:
    config = ContainerConfig(open_stdin=True, stdin_once=True)
    _, bundle = make("cat", config=config)
    await runtime.create(bundle)
    attachment = await runtime.attach(bundle.id)
    await runtime.start(bundle.id)
    data = b"0123456789abcde\n" * 20_000
    async with asyncio.TaskGroup() as group:
        reading = group.create_task(collect(attachment))
        for at in range(0, len(data), 50_000):
            await attachment.write(data[at : at + 50_000])
        await attachment.close_stdin()
    assert reading.result()[STDOUT] == data
    assert (await runtime.wait(bundle.id)).code == 0
    with pytest.raises(FailedPrecondition):
        await attachment.write(b"late")


async def test_stdin_stays_open_for_the_next_attach(runtime: OciRuntime, make: Make) -> None:
    _, bundle = make("cat", config=ContainerConfig(open_stdin=True))
    await runtime.create(bundle)
    first = await runtime.attach(bundle.id)
    await runtime.start(bundle.id)
    await first.write(b"one\n")
    await read_until(first, b"one\n")
    await first.close_stdin()
    await first.detach()
    second = await runtime.attach(bundle.id)
    await second.write(b"two\n")
    await read_until(second, b"two\n")
    await runtime.kill(bundle.id, signal.SIGKILL)
    assert (await runtime.wait(bundle.id)).code == 137


async def test_terminal_can_be_resized(runtime: OciRuntime, make: Make) -> None:
    config = ContainerConfig(tty=True, open_stdin=True)
    _, bundle = make("sh", config=config)
    await runtime.create(bundle)
    attachment = await runtime.attach(bundle.id)
    await runtime.start(bundle.id)
    await runtime.resize(bundle.id, 31, 97)
    await attachment.write(b"stty size; exit 3\n")
    said = await collect(attachment)
    assert b"31 97" in said[STDOUT]
    assert said[STDERR] == b""
    assert (await runtime.wait(bundle.id)).code == 3


async def test_slow_attached_client_is_dropped_without_blocking_others(
    runtime: OciRuntime, make: Make
) -> None:
    _, bundle = make("sh", "-c", "seq 1000000000001 1000000400000; exit 5")  # 5.6 MB
    await runtime.create(bundle)
    slow = await runtime.attach(bundle.id)
    fast = await runtime.attach(bundle.id)
    await runtime.start(bundle.id)
    said = await collect(fast)
    assert (await runtime.wait(bundle.id)).code == 5
    assert slow.dropped
    assert not fast.dropped
    assert said[STDOUT].endswith(b"\n1000000400000\n")


@pytest.mark.slow
@pytest.mark.timeout(120)
async def test_process_waits_for_its_own_slow_client(runtime: OciRuntime, make: Make) -> None:
    config, size = ContainerConfig(open_stdin=True, stdin_once=True), 12 << 20
    _, bundle = make("head", "-c", str(size), "/dev/zero", config=config)
    await runtime.create(replace(bundle, log_kept=False))
    slow = await runtime.attach(bundle.id)
    await runtime.start(bundle.id)
    await asyncio.sleep(1)
    assert len((await collect(slow))[STDOUT]) == size
    assert (await runtime.wait(bundle.id)).code == 0


@pytest.mark.timeout(120)
async def test_stalled_clients_do_not_keep_a_killed_container_alive(
    runtime: OciRuntime, make: Make
) -> None:
    config = ContainerConfig(open_stdin=True, stdin_once=True)
    request, bundle = make("cat", "/dev/zero", config=config)
    await runtime.create(replace(bundle, log_kept=False))
    stalled = await runtime.attach(bundle.id)
    await runtime.start(bundle.id)
    running = await runtime.exec(bundle.id, exec_spec(request, "cat", "/dev/zero"))
    await asyncio.sleep(1)
    await runtime.kill(bundle.id, signal.SIGKILL)
    assert (await runtime.wait(bundle.id)).code == 137
    await running.wait()
    assert not stalled.dropped
    assert not running.attachment.dropped


async def test_exec_returns_output_exit_code_and_start_errors(
    runtime: OciRuntime, make: Make
) -> None:
    request, bundle = make("sleep", "60")
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    spec = exec_spec(request, "sh", "-c", "echo hi; echo no >&2; exit 9")
    running = await runtime.exec(bundle.id, spec)
    said = await collect(running.attachment)
    assert (said[STDOUT], said[STDERR]) == (b"hi\n", b"no\n")
    assert (await running.wait()).code == 9
    for words, code in ((("nosuch",), 127), (("/etc/passwd",), 126)):
        with pytest.raises(RuntimeFailure) as failure:
            await runtime.exec(bundle.id, exec_spec(request, *words))
        assert failure.value.exit_code == code
        assert str(failure.value).startswith("OCI runtime exec failed: exec failed: unable to")
    assert not list((bundle.directory / "exec").iterdir())


async def test_exec_with_stdin_and_terminal(runtime: OciRuntime, make: Make) -> None:
    request, bundle = make("sleep", "60")
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    piped = await runtime.exec(bundle.id, exec_spec(request, "cat", stdin=True))
    await piped.attachment.write(b"through")
    await piped.attachment.close_stdin()
    assert (await collect(piped.attachment))[STDOUT] == b"through"
    assert (await piped.wait()).code == 0
    spec = exec_spec(request, "sh", stdin=True, terminal=True)
    shell = await runtime.exec(bundle.id, spec)
    await shell.resize(20, 70)
    await shell.attachment.write(b"stty size; exit 4\n")
    assert b"20 70" in (await collect(shell.attachment))[STDOUT]
    assert (await shell.wait()).code == 4


async def test_deleting_a_container_kills_its_execs(runtime: OciRuntime, make: Make) -> None:
    request, bundle = make("sleep", "60")
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    running = await runtime.exec(bundle.id, exec_spec(request, "sleep", "60"))
    await runtime.delete(bundle.id)
    assert (await running.wait()).code == 137


async def test_probe_returns_exit_code_and_bounded_output_or_times_out(
    runtime: OciRuntime, make: Make
) -> None:
    request, bundle = make("sleep", "60")
    await runtime.create(bundle)
    await runtime.start(bundle.id)

    async def probe(timeout: float, *words: str) -> tuple[int, bytes]:
        process = exec_process(request, ExecRequest(args=words))
        return await runtime.probe(bundle.id, process, timeout)

    assert await probe(5, "sh", "-c", "echo fine; exit 1") == (1, b"fine\n")
    code, said = await probe(5, "seq", "1", "5000")
    assert (code, len(said)) == (0, 4096)
    assert (await probe(5, "nosuch"))[0] == 127
    before = await runtime.pids(bundle.id)
    assert await probe(0.3, "sh", "-c", "echo slow; exec sleep 60") == (-1, b"slow\n")
    await until(lambda: runtime.pids(bundle.id), lambda pids: pids == before, 20)


async def test_exceeding_memory_limit_is_reported_as_oom_kill(
    runtime: OciRuntime, make: Make
) -> None:
    hog = "x=$(yes | head -c 200000000); echo $x"
    _, bundle = make("sh", "-c", hog, host=HostConfig(memory=16 << 20))
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    ended = await runtime.wait(bundle.id)
    assert (ended.code, ended.oom_killed, ended.survived_oom) == (137, True, False)
    assert not list(Path.cwd().glob("oom"))


async def test_pids_limit_is_enforced_and_shown_in_stats(
    runtime: OciRuntime, make: Make
) -> None:
    forks = "i=0; while [ $((i+=1)) -le 30 ]; do sleep 60 & done; wait"
    script = f"sh -c '{forks}'; exec sleep 60"  # the inner shell exits when fork fails
    _, bundle = make("sh", "-c", script, host=HostConfig(pids_limit=20, memory=64 << 20))
    await runtime.create(bundle)
    attachment = await runtime.attach(bundle.id)
    await runtime.start(bundle.id)
    assert b"can't fork" in await read_until(attachment, b"can't fork")
    stats = await runtime.stats(bundle.id)
    assert stats.pids_limit == 20
    assert 1 < stats.pids <= 20
    await runtime.delete(bundle.id)


async def test_limits_can_be_changed(runtime: OciRuntime, make: Make) -> None:
    _, bundle = make("sleep", "60", host=HostConfig(memory=64 << 20))
    await runtime.create(bundle)
    await runtime.start(bundle.id)
    assert (await runtime.stats(bundle.id)).memory_limit == 64 << 20
    await runtime.update(bundle.id, {"memory": {"limit": 96 << 20, "swap": 192 << 20}})
    stats = await runtime.stats(bundle.id)
    assert (stats.memory_limit, stats.pids) == (96 << 20, 1)
    assert stats.memory_usage > 0
    assert stats.cpu_total > 0


async def test_syscall_filter_capabilities_and_read_only_root_are_enforced(
    runtime: OciRuntime, make: Make
) -> None:
    script = (
        "unshare -U true; echo user:$?; mount -t tmpfs x /tmp; echo mount:$?;"
        "touch /x; echo touch:$?; head -n1 /proc/kcore; "
        "while read k v; do case $k in CapEff:|Seccomp:) echo $k$v;; esac; done"
        " </proc/self/status"
    )
    host = HostConfig(readonly_rootfs=True, cap_drop=("ALL",), cap_add=("CHOWN",))
    _, bundle = make("sh", "-c", script, host=host)
    code, out, err = await run(runtime, bundle)
    assert code == 0
    assert "user:1" in out
    assert "unshare" in err
    assert "mount:1" in out or "mount:255" in out
    assert "touch:1" in out
    assert "CapEff:0000000000000001" in out
    assert "Seccomp:2" in out


@pytest.fixture
def shared(tmp_path: Path) -> Iterator[Path]:
    """A directory with a file, a socket, and the restricted mount `folder/disk`."""
    directory = tmp_path / "shared"
    (disk := directory / "folder/disk").mkdir(parents=True)
    (directory / "file").write_text("kept")
    os.mknod(directory / "socket", stat.S_IFSOCK)
    libc.mount("tmpfs", disk, libc.MS_NOSUID | libc.MS_NOEXEC, "tmpfs")
    yield directory
    libc.detach_mount(disk)


def with_binds(request: ContainerRequest, shared: Path, *names: str, **flags: bool) -> Bundle:
    binds = [ResolvedMount(source=str(shared / n), target=f"/{n}", **flags) for n in names]
    request = replace(request, mounts=tuple(map(fit_local_bind, binds)))
    return make_bundle(request, shared.parent / "bound")


async def test_file_socket_and_submounts_are_bound_read_only(
    runtime: OciRuntime, make: Make, shared: Path
) -> None:
    script = "touch /file /folder/new /folder/disk/new; test -S /socket && cat /file"
    request, _ = make("sh", "-c", script)
    names = ("file", "socket", "folder")
    bundle = with_binds(request, shared, *names, read_only=True, read_only_recursive=True)
    code, out, err = await run(runtime, bundle)
    assert (code, out, err.count("Read-only file system")) == (0, "kept", 3)


async def test_remote_source_gets_the_options_of_a_local_one(shared: Path) -> None:
    (shared / "link").symlink_to("folder")
    async with MountChildren() as children:
        for name in ("file", "socket", "folder", "link"):
            bind = ResolvedMount(
                source=str(shared / name), target="/a", read_only=True, read_only_recursive=True
            )
            fitted = await fit_remote_bind(bind, children)
            assert fitted == fit_local_bind(bind)
            assert fitted.read_only_recursive == (name in ("folder", "link"))


async def test_writable_bind_keeps_the_restrictions_of_its_source(
    runtime: OciRuntime, make: Make, shared: Path
) -> None:
    flags = libc.MS_REMOUNT | libc.MS_BIND | libc.MS_RDONLY | libc.MS_NOSUID | libc.MS_NOEXEC
    libc.mount(None, shared / "folder/disk", flags)
    request, _ = make("cat", "/proc/mounts")
    _, out, _ = await run(runtime, with_binds(request, shared, "folder/disk"))
    assert " /folder/disk tmpfs ro,nosuid,noexec," in out


async def test_options_of_a_tmpfs_replace_the_defaults(runtime: OciRuntime, make: Make) -> None:
    tmpfs = {"/a": "", "/b": "exec", "/c": "suid,dev,ro,rw", "/d": "exec,noexec,ro"}
    _, bundle = make("cat", "/proc/mounts", host=HostConfig(tmpfs=tmpfs))
    rows = map(str.split, (await run(runtime, bundle))[1].splitlines())
    flags = {"ro", "noexec", "nosuid", "nodev"}
    assert {row[1]: flags & set(row[3].split(",")) for row in rows if row[1] in tmpfs} == {
        "/a": flags - {"ro"},
        "/b": {"nosuid", "nodev"},
        "/c": {"noexec"},
        "/d": flags,
    }


async def test_cancelled_create_leaves_no_container(runtime: OciRuntime, make: Make) -> None:
    _, bundle = make("sleep", "60")
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.01):
            await runtime.create(bundle)
    await until(runtime.containers, lambda left: not left, 10)


def exec_spec(
    request: ContainerRequest, *words: str, stdin: bool = False, terminal: bool = False
) -> ExecSpec:
    process = exec_process(request, ExecRequest(args=words, terminal=terminal))
    return ExecSpec(id=secrets.token_hex(32), process=process, terminal=terminal, stdin=stdin)
