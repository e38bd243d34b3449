"""Reads the state of `shoal.service` and its daemons. Blocking."""

import socket
import sys
from http import HTTPStatus
from pathlib import Path

import msgspec

from shoal.common.engine_http.blocking_client import get, try_get
from shoal.common.error_text import printable
from shoal.common.host.config import HostConfig
from shoal.common.host.daemon_problems import crash_problems
from shoal.common.host.service.systemd_unit import UNIT, systemctl
from shoal.common.host.supervisor_messages import Pids
from shoal.common.linux.programs import run_program
from shoal.model.api.routes.docker_routes import PING
from shoal.model.api.routes.shoal_routes import MANAGER_INFO
from shoal.supervisor.new_build.verdict import Observation, Service

_ANSWER_SECONDS = 10.0


def observe(config: HostConfig, *, counts_etcd: bool) -> Observation:
    """Observe the unit. Daemons of another build than this process's are ignored."""
    said = systemctl("show", "-p", "ActiveState,Job,MainPID,NRestarts", UNIT)
    unit = dict(line.partition("=")[::2] for line in said.splitlines())
    supervisor, restarts = int(unit["MainPID"]), int(unit["NRestarts"])
    is_own, pids = _runs_this_build(supervisor), read_pids(config)
    if not is_own or pids is None or pids.host != supervisor:
        is_at_rest = unit["ActiveState"] in ("inactive", "failed") or (
            unit["ActiveState"] == "active" and is_own is False
        )
        return Observation(
            is_started=bool(unit.get("Job")) or not is_at_rest, restarts=restarts
        )
    crashes = (
        f"{problem.title}. {problem.reason}"
        for name, problem in crash_problems(config.run).items()
        if counts_etcd or name != "etcd"
    )
    crash = next(crashes, "")
    return Observation(
        restarts=restarts,
        pids=(pids.host, pids.agent, pids.manager),
        service=Service.NONE if crash else _service(config, pids),
        crash=crash,
    )


def read_pids(config: HostConfig) -> Pids | None:
    try:
        return msgspec.json.decode(Path(config.run, "pids.json").read_bytes(), type=Pids)
    except FileNotFoundError, msgspec.DecodeError:
        return None


def supervisor_error() -> str:
    """Return the last error that the unit has written outside of its structured log."""
    found = run_program(("journalctl", "-q", "-ocat", "-n200", f"_SYSTEMD_UNIT={UNIT}"))
    lines = () if found.status else reversed(found.output.splitlines())
    skipped = ("{", " ", "Traceback")
    error = next((line for line in lines if line and not line.startswith(skipped)), "")
    return printable(error.removeprefix("shoal: ")) or "its log has no error"


def _runs_this_build(pid: int) -> bool | None:
    """None if the process has ended."""
    try:
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return None
    return command.startswith(f"{sys.prefix}/".encode()) if command else None


def _service(config: HostConfig, pids: Pids) -> Service:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_ANSWER_SECONDS)
        try:
            connection.connect(f"{config.run}/docker.sock")
            ping = get(connection, PING.path())
        except OSError:
            return Service.NONE
    if ping.status != HTTPStatus.OK:
        return Service.NONE
    state = ping.headers.get("Swarm")
    if state == "locked":
        return Service.LOCKED
    if pids.manager is None and state != "active/manager":
        return Service.ALL
    info = try_get(Path(config.run, "manager.sock"), MANAGER_INFO.path(), _ANSWER_SECONDS)
    return Service.AGENT if info is None else Service.ALL
