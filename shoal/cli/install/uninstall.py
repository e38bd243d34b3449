"""`shoal uninstall`: stops the host and its containers, and undoes `shoal install`.

The state directory is kept, so a later installation resumes as after a reboot. The Debian
package runs this before its removal, while its dependencies are still installed.
"""

import argparse
import shutil
import signal
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import msgspec

from shoal.cli.install import links, unit_files
from shoal.cli.install.layout import own_program
from shoal.cli.install.steps import InstallStep, add_plan_arguments, carry_out
from shoal.cli.sandbox import cgroups, mounts, processes
from shoal.cli.sandbox.replication import release_loop_devices
from shoal.common.host.config import HostConfig
from shoal.common.host.kept_sockets import INTERIM_DNS_SOCKET
from shoal.common.host.service.package_builds import PACKAGE_HOME, is_packaged
from shoal.common.host.service.systemd_unit import (
    UNIT,
    has_systemd,
    main_pid,
    require_root,
    systemctl,
    unit_config,
)
from shoal.common.host.supervisor_messages import (
    STOP_CONTAINERS_FILE,
    Pids,
)
from shoal.common.linux.listings import matching
from shoal.common.linux.programs import run_program
from shoal.model.errors import FailedPrecondition
from shoal.model.shutdowns import MAX_STOP_CONTAINERS_SECONDS


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_plan_arguments(parser)


def run(arguments: argparse.Namespace) -> int:
    require_root()
    carry_out([*_host_steps(unit_config()), *links.command_removal_steps()], arguments)
    return 0


def _host_steps(config: HostConfig) -> Iterator[InstallStep]:
    if other := _other_installation(config):
        yield InstallStep(f"leave the host as it is: it runs from {other}")
        return
    has_unit = unit_files.unit_program() is not None and shutil.which("systemctl") is not None
    if Path(config.run, "host.lock").exists():
        yield InstallStep("stop Shoal and all its containers", partial(_stop, config))
        text = "remove their mounts, network devices and firewall rules"
        yield InstallStep(text, partial(_clean_up, config))
    if has_unit and not unit_files.is_masked():
        yield InstallStep(
            f"disable {UNIT}" + ("" if is_packaged() else " and remove it"), _disable
        )
    yield from links.docker_path_removal_steps(config)
    yield InstallStep(f"keep volumes, images and the cluster's data in {config.state}")
    if any(matching(images := config.replicated_volumes / "images", "*")):
        yield InstallStep(
            f"keep this host's copies of replicated volumes as disk images in {images};"
            " to get plain directories, run `shoal volume replicate --off` first"
        )


def _other_installation(config: HostConfig) -> Path | None:
    program = unit_files.unit_program()
    if program not in (None, own_program("shoal")):
        return program
    if not main_pid() and (pid := _supervisor(config)):
        python = Path(_command_line(pid)[0])
        if not python.is_relative_to(PACKAGE_HOME if is_packaged() else sys.prefix):
            return python.parent
    return None


def _supervisor(config: HostConfig) -> int:
    """Return the process id of the running `shoal host`, or 0."""
    try:
        pid = msgspec.json.decode(Path(config.run, "pids.json").read_bytes(), type=Pids).host
        return pid if "host" in _command_line(pid) else 0
    except FileNotFoundError, ProcessLookupError:
        return 0


def _command_line(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")


def _stop(config: HostConfig) -> None:
    request = Path(config.run, STOP_CONTAINERS_FILE)
    seconds = MAX_STOP_CONTAINERS_SECONDS + 60  # extra time for the daemons to stop afterwards
    request.touch()
    try:
        if has_systemd() and unit_files.unit_program() is not None:
            systemctl("stop", UNIT, seconds=seconds)
        if pid := _supervisor(config):
            processes.send_signal(pid, signal.SIGTERM)
            if not processes.wait_until_ended([pid], seconds):
                raise FailedPrecondition(f"the host process {pid} did not exit")
    finally:
        request.unlink(missing_ok=True)


def _clean_up(config: HostConfig) -> None:
    """Clean up kernel state as a reboot would; containers may outlive a stopped host."""
    Path(config.run, INTERIM_DNS_SOCKET).unlink(missing_ok=True)
    group = f"shoal/{config.instance}"
    # Replicated volumes must work until their containers have ended.
    for pid in (left := cgroups.members(group) - cgroups.members(f"{group}/volumes")):
        processes.send_signal(pid, signal.SIGTERM)
    processes.wait_until_ended(left, 10)
    processes.kill_until_none(partial(cgroups.members, group), "containers")
    cgroups.remove_when_empty(group)
    cgroups.remove_if_empty("shoal")
    state, run = Path(config.state).resolve(), Path(config.run).resolve()
    # The operator's disks are mounted on the state directory or right below it.
    own = [path for path in mounts.mounts_below(state) if state not in (path, path.parent)]
    for path in reversed(own):
        mounts.detach(path)
    release_loop_devices(run / "replicated")
    mounts.detach_below(run / "replicated")
    if config.run == HostConfig().run:  # any other directory may be shared
        mounts.detach_below(run)
        shutil.rmtree(run)
    command = (sys.executable, "-P", "-m", "agent.teardown", config.link_prefix)
    if (result := run_program(command, seconds=120)).status:
        reason = result.output.rpartition("\n")[2]
        print(
            f"shoal: the network setup remains until the next boot: {reason}", file=sys.stderr
        )


def _disable() -> None:
    systemctl("disable", *(["--now"] if has_systemd() else []), UNIT)
    if not is_packaged():
        unit_files.LOCAL_UNIT.unlink()
    if has_systemd():
        systemctl("daemon-reload")
