"""Start a host's daemons, and run users' commands on a host.

A host has its own network namespace, UTS namespace (hostname) and control group. It shares the
machine's file system, so its files can be read from anywhere. Called by `lifecycle` and for
`exec`.
"""

import os
import shutil
import socket
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import NoReturn

from shoal.cli.sandbox import cgroups, confinement, mounts, network, processes, reset_button
from shoal.cli.sandbox.plan import HostPlan, SandboxPlan
from shoal.common.clock import monotonic
from shoal.common.engine_http.blocking_client import try_get
from shoal.common.host.boots import SANDBOX_BOOT_FILE, is_sandbox_host
from shoal.common.outbound.sandbox_uplink import NO_UPLINK
from shoal.common.random_values import new_hex_id
from shoal.model.errors import FailedPrecondition, Internal, NotFound, Unavailable
from shoal.model.mesh_addresses import MESH_POOLS

PROGRAM_VARIABLE = "SHOAL_SANDBOX_PROGRAM"  # runs this program instead of `shoal`
_KEPT_VARIABLES = ("PATH", "HOME", "LANG", "LC_ALL", "TZ", "SSL_CERT_FILE")
_PROXIES = ("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY")


def program(name: str) -> str:
    """Find a program, searching this Python's directory (`.venv/bin`) first."""
    own_bin = Path(sys.executable).parent
    found = shutil.which(name, path=f"{own_bin}:{os.environ.get('PATH', os.defpath)}")
    if found is None:
        raise NotFound(f"`{name}` is not installed on this machine; run ./scripts/install")
    return found


def start_daemons(plan: SandboxPlan, host: HostPlan) -> None:
    """Start `shoal host` in the background, without waiting."""
    host.state.mkdir(parents=True, exist_ok=True)
    mounts.tmpfs(host.run)  # like /run on a machine
    if not is_sandbox_host(host.run):
        reset_button.install(plan, host)
        (host.run / SANDBOX_BOOT_FILE).write_text(f"{new_hex_id()}\n")
    host.socket.unlink(missing_ok=True)
    command = [
        *(os.environ.get(PROGRAM_VARIABLE) or program("shoal"), "host"),
        *("--state", str(host.state), "--run", str(host.run)),
        *(() if plan.mesh else ("--address", host.address)),  # a mesh assigns the address
        *("--hostname", host.name, "--instance", host.instance),
    ]
    log = os.open(host.log, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o640)
    sys.stdout.flush()
    sys.stderr.flush()
    ready, child_side = os.pipe()
    middle = os.fork()
    if middle == 0:
        _detach(plan, host, command, log, child_side)
    os.close(log)
    os.close(child_side)
    os.waitpid(middle, 0)
    with os.fdopen(ready) as pipe:
        answer = pipe.read()
    if not answer.isdigit():
        raise Internal(f"the daemons of {host.name} could not be started: {answer}")
    (host.directory / "host.pid").write_text(f"{answer}\n")


def _detach(
    plan: SandboxPlan, host: HostPlan, command: list[str], log: int, answer: int
) -> NoReturn:
    """Daemonize in the child process with a second fork, then exec the command.

    `answer` is a close-on-exec pipe that carries the PID or an error message.
    """
    code = 0
    try:
        os.setsid()
        if os.fork() == 0:
            os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            os.dup2(log, 1)
            os.dup2(log, 2)
            variables = {**_environment(plan), **enter(host)}
            os.chdir("/")
            os.umask(0o022)
            os.write(answer, str(os.getpid()).encode())
            os.execve(command[0], command, variables)  # noqa: S606 - no shell wanted
    except BaseException as error:  # noqa: BLE001 - a forked child must never return
        os.write(answer, f" {error}".encode())
        code = 1
    os._exit(code)


def enter(host: HostPlan) -> Mapping[str, str]:
    """Move this process into the host; return variables that its programs must get."""
    cgroups.join(host.cgroup, os.getpid())
    cgroups.create_container_parent(host.container_cgroup.partition("/")[0])
    with (network.NETNS_DIRECTORY / host.netns).open() as namespace:
        try:
            os.setns(namespace.fileno(), os.CLONE_NEWNET)
            os.unshare(os.CLONE_NEWUTS)
            variables = confinement.confine(host.directory)
        except OSError as error:
            raise Internal(f"cannot enter the namespaces of {host.name}: {error}") from error
    socket.sethostname(host.name)
    return variables


def _environment(plan: SandboxPlan) -> dict[str, str]:
    """Return a minimal environment, so that the user's session cannot affect daemons."""
    variables = {
        name: value
        for name, value in os.environ.items()
        if name in _KEPT_VARIABLES or name.startswith("SHOAL_")
    }
    if plan.uplink:
        variables |= {name: os.environ[name] for name in _PROXIES if name in os.environ}
        direct = ",".join((plan.network, *(MESH_POOLS if plan.mesh else ())))
        variables |= {"no_proxy": direct, "NO_PROXY": direct}
    else:
        variables[NO_UPLINK] = "1"
    return variables


def run_inside(host: HostPlan, command: list[str]) -> NoReturn:
    """Replace this process with a command on the host, where `docker` uses the host's agent."""
    if not network.netns_exists(host.netns):
        raise FailedPrecondition(
            f"{host.name} is off; "
            f"`shoal sandbox start {host.name} --name {host.sandbox}` boots it"
        )
    own_bin = Path(sys.executable).parent
    environment = {name: v for name, v in os.environ.items() if not name.startswith("DOCKER_")}
    environment["PATH"] = f"{own_bin}:{os.environ.get('PATH', os.defpath)}"
    environment["DOCKER_HOST"] = host.docker_host
    if shutil.which(command[0], path=environment["PATH"]) is None:
        raise NotFound(f"there is no program {command[0]}")
    environment |= enter(host)
    os.execvpe(command[0], command, environment)  # noqa: S606 - no shell wanted


def agent_answers(host: HostPlan) -> bool:
    """Whether the agent responds to `GET /_ping`."""
    return try_get(host.socket, "/_ping", seconds=2) is not None


def wait_until_up(host: HostPlan, seconds: float) -> None:
    """Wait until the agent responds; if the daemons exit first, fail with their log's tail."""
    deadline = monotonic() + seconds
    supervisor = processes.supervisor(host)
    while not agent_answers(host):
        if supervisor is None or not processes.is_alive(supervisor):
            raise Unavailable(
                f"the daemons of {host.name} exited during startup:\n{_end_of_log(host)}"
            )
        if monotonic() > deadline:
            raise Unavailable(
                f"{host.name} is not responding after {seconds:.0f} s:\n{_end_of_log(host)}"
            )
        time.sleep(0.02)


def _end_of_log(host: HostPlan) -> str:
    try:
        lines = host.log.read_text(errors="replace").splitlines()
    except FileNotFoundError:
        return "  (it wrote no log)"
    return "\n".join(f"  {line}" for line in lines[-20:]) or "  (its log is empty)"
