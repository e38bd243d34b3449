"""The package's steps for a new build: `prepare` and `report` in `postinst`, `watch` in a unit.

`prepare` imports all that the other steps need, so a build that could not return is never
started.
"""

import argparse
import importlib
import subprocess
import sys
import time
from pathlib import Path

import structlog

from shoal.common.clock import monotonic
from shoal.common.host.config import HostConfig
from shoal.common.host.service.package_builds import (
    CURRENT_BUILD,
    FAILED_UPGRADE,
    PACKAGE_HOME,
    PREVIOUS,
)
from shoal.common.host.service.systemd_unit import unit_config
from shoal.common.host.service.upgrade_problem import report_upgrade_failure
from shoal.common.linux.synced_files import sync_directory
from shoal.common.log import set_up_logging
from shoal.supervisor.new_build.going_back import go_back
from shoal.supervisor.new_build.observation import observe, read_pids, supervisor_error
from shoal.supervisor.new_build.verdict import BuildVerdict, Judge
from shoal.supervisor.processes import Programs
from shoal.supervisor.systemd import Systemd

_log = structlog.get_logger("shoal.upgrade")
_BUILD = Path(sys.prefix)
_ETCD_WAS_DOWN = _BUILD / "etcd-was-down"
_POLL_SECONDS = 1.0
_COMMANDS = (
    "shoal.cli.__main__",
    "shoal.cli.install.install",
    "shoal.supervisor.command",
    "manager.nodes.membership.upgrade.restart_command",
)


def _prepare(config: HostConfig) -> None:
    """Check that this build can be imported, and link it to the last one that has served."""
    programs = Programs()
    for module in (*_COMMANDS, *programs.shared, programs.agent, programs.manager):
        importlib.import_module(module)
    unproven = (CURRENT_BUILD / PREVIOUS).is_dir()
    previous = (CURRENT_BUILD / PREVIOUS if unproven else CURRENT_BUILD).resolve()
    (_BUILD / PREVIOUS).unlink(missing_ok=True)
    if previous == _BUILD:
        return
    _ETCD_WAS_DOWN.unlink(missing_ok=True)
    if _is_etcd_down(config):
        _ETCD_WAS_DOWN.touch()
    (_BUILD / PREVIOUS).symlink_to(previous)
    sync_directory(_BUILD)


def _is_etcd_down(config: HostConfig) -> bool:
    """Whether a running host lacks a steady etcd. Its crashes are then not the new build's."""
    if (before := read_pids(config)) is None or before.manager is None:
        return False
    time.sleep(_POLL_SECONDS)
    after = read_pids(config)
    return before.etcd is None or after is None or after.etcd != before.etcd


def _watch(config: HostConfig) -> None:
    """Watch until this build has served, was left, or is stopped.

    The unit is ready once the installation need not wait any longer.
    """
    systemd, judge, is_refused = Systemd(), Judge(), False
    while CURRENT_BUILD.resolve() == _BUILD and (_BUILD / PREVIOUS).is_dir():
        seen = observe(config, counts_etcd=not _ETCD_WAS_DOWN.exists())
        verdict = judge.add(seen, monotonic())
        if verdict is BuildVerdict.SERVES:
            _keep(config)
        if verdict in (BuildVerdict.SERVES, BuildVerdict.NOT_STARTED):
            break
        if (
            verdict in (BuildVerdict.CHILD_CRASHES, BuildVerdict.SUPERVISOR_CRASHES)
            and not is_refused
        ):
            cause = seen.crash or f"Shoal's supervisor keeps crashing: {supervisor_error()}."
            is_refused = not go_back(config, _BUILD, cause)
            judge = Judge()
        if verdict is not BuildVerdict.UNDECIDED:
            systemd.notify_ready()
        time.sleep(_POLL_SECONDS)
    systemd.notify_ready()


def _keep(config: HostConfig) -> None:
    _log.info("the new build serves", build=_BUILD.name)
    (_BUILD / PREVIOUS).unlink()
    FAILED_UPGRADE.unlink(missing_ok=True)
    report_upgrade_failure(config.run)
    subprocess.run([PACKAGE_HOME / "prune-versions"], check=True)


def _report(config: HostConfig) -> None:
    report_upgrade_failure(config.run)


def _main() -> None:
    steps = {"prepare": _prepare, "watch": _watch, "report": _report}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", choices=steps)
    step = steps[parser.parse_args().step]
    set_up_logging("upgrade")
    step(unit_config())


if __name__ == "__main__":
    _main()
