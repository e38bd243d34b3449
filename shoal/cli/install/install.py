"""`shoal install`: sets up this machine as a host, or switches it to this installation.

The Debian package and `scripts/install` run it, too. It plans only what is missing.
"""

import argparse
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import shoal
from shoal.cli.doctor.finding import CheckedHost, Level
from shoal.cli.doctor.network import firewalls
from shoal.cli.install import links, replication, unit_files
from shoal.cli.install.layout import own_program
from shoal.cli.install.packages import package_steps
from shoal.cli.install.steps import InstallStep, add_plan_arguments, carry_out
from shoal.cli.install.upgrade import check_host
from shoal.common.host.config import HostConfig
from shoal.common.host.release_files import last_start_path, load_last_start
from shoal.common.host.service.package_builds import (
    CURRENT_BUILD,
    PREVIOUS,
    WATCH_UNIT,
    is_packaged,
    upgrade_failure,
)
from shoal.common.host.service.systemd_unit import (
    UNIT,
    has_systemd,
    main_pid,
    systemctl,
    unit_config,
)
from shoal.common.host.service.upgrade_problem import report_upgrade_failure
from shoal.common.host.swarm_ports import ports_notice
from shoal.common.linux.programs import run_program
from shoal.model.errors import FailedPrecondition, InvalidArgument

_WATCH_SECONDS = 1800.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_plan_arguments(parser)
    for flag, text in {
        "--docker-socket": "fail if /run/docker.sock cannot point to Shoal",
        "--links-only": "only link the docker CLI and Docker's paths, where they are free",
        "--no-enable": "do not start Shoal at boot",
        "--no-start": "do not start or restart Shoal now",
        "--packages-only": "only install packages: enough for `shoal sandbox`",
        "--replication": "also install or update what replicated volumes need, and test it",
    }.items():
        parser.add_argument(flag, action="store_true", help=text)
    parser.add_argument("--with", dest="extra", nargs="+", action="extend", default=[],
                        metavar="PACKAGE", help="install these packages, too")  # fmt: skip


def run(arguments: argparse.Namespace) -> int:
    os.umask(0o022)
    # dpkg's PATH lacks /usr/local and Ubuntu's snaps, and that of `su` lacks sbin.
    usual = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/snap/bin"
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:{usual}"
    if arguments.links_only:
        carry_out(_link_steps(arguments), arguments)
        return 0
    steps = list(package_steps(arguments.extra))
    steps += replication.program_steps() if arguments.replication else ()
    if arguments.packages_only:
        if arguments.docker_socket:
            steps += links.docker_path_steps(unit_config(), is_required=True)
        carry_out(steps, arguments)
        return 0
    config = unit_config()
    if os.geteuid() == 0:
        check_host(config)
    steps += links.docker_path_steps(config, is_required=arguments.docker_socket)
    steps += links.command_steps(unit_files.unit_program())
    steps += _service_steps(config, arguments)
    steps += [replication.self_test_step(config)] if arguments.replication else []
    is_new = not any(Path(config.state, "identity").glob("*"))
    if is_new and (notice := ports_notice(config)):
        print(notice)
    carry_out(steps, arguments)
    _conclude(config, arguments, has_changes=bool(steps), is_new=is_new)
    return 0


def _conclude(
    config: HostConfig, arguments: argparse.Namespace, *, has_changes: bool, is_new: bool
) -> None:
    """Wait for a new build, and print the result."""
    if not (arguments.dry_run or arguments.no_start):
        report_upgrade_failure(config.run)
        _await_new_build()
    if not has_changes:
        print("This host is already set up.")
    elif not arguments.dry_run and _runs_this_installation(config):
        print(f"{UNIT} runs Shoal {shoal.__version__}.")
        if is_new:
            print(f"Next: docker -H unix://{config.run}/docker.sock swarm init")
    if os.geteuid() == 0:
        sys.stderr.writelines(firewall_warnings(config))


def firewall_warnings(config: HostConfig) -> Iterator[str]:
    """Yield a warning for each firewall, such as ufw, that blocks container traffic.

    Docker's and firewalld's chains are left out: the agent opens those itself.
    """
    findings = firewalls(CheckedHost(config=config), opened_by_agent=True)
    for helps, says in {f.helps: f.says for f in findings if f.level is Level.PROBLEM}.items():
        yield f"Warning: {says}.\nTo fix it: {helps}\n"


def _link_steps(arguments: argparse.Namespace) -> list[InstallStep]:
    """Plan only changes, since the package runs this whenever Docker's packages change."""
    if arguments.packages_only or arguments.replication or arguments.extra:
        raise InvalidArgument(
            "--links-only installs nothing: leave out --packages-only, --replication and --with"
        )
    if (program := unit_files.unit_program()) not in (None, own_program("shoal")):
        return [InstallStep(f"leave the links as they are: the host runs from {program}")]
    paths = links.docker_path_steps(unit_config(), is_required=arguments.docker_socket)
    commands = links.command_steps(program) if own_program("docker").exists() else ()
    return [step for step in (*paths, *commands) if step.action]


def _service_steps(config: HostConfig, arguments: argparse.Namespace) -> Iterator[InstallStep]:
    if unit_files.is_masked():
        yield InstallStep(f"leave {UNIT} masked")
        return
    # The package is also installed into images, whose systemd runs later.
    has_unit = has_systemd() or (is_packaged() and shutil.which("systemctl") is not None)
    files = list(unit_files.unit_steps()) if has_unit else []
    yield from files
    if has_unit and not arguments.no_enable and (files or not _is_enabled()):
        yield InstallStep(f"enable {UNIT} at boot", partial(systemctl, "reenable", UNIT))
    if not has_systemd():
        program = own_program("shoal")
        yield InstallStep(
            f"not start Shoal, because systemd is not running; run `{program} host`"
        )
    elif arguments.no_start:
        text = f"load {UNIT}, but not start this version; `shoal restart` does"
        yield InstallStep(text, partial(systemctl, "daemon-reload"))
    elif not main_pid():
        yield InstallStep(f"start {UNIT}", _restart)
    elif files or not _runs_this_installation(config):
        yield InstallStep(
            f"restart {UNIT}, one manager at a time; containers keep running", _restart
        )


def _is_enabled() -> bool:
    return run_program(("systemctl", "is-enabled", UNIT)).status == 0


def _runs_this_installation(config: HostConfig) -> bool:
    """Whether the running supervisor was started from the current files."""
    last = load_last_start(config)
    running = (shoal.__version__, sys.prefix, main_pid())
    if last is None or (last.version, last.prefix, last.pid) != running:
        return False
    started = last_start_path(config).stat().st_mtime
    root = Path(shoal.__file__).parents[1]
    environment = Path(sys.prefix, "pyvenv.cfg")  # written anew for another interpreter
    if not is_packaged() and environment.exists() and environment.stat().st_mtime > started:
        return False
    return is_packaged() or all(
        module.stat().st_mtime <= started
        for package in ("shoal", "agent", "manager", "proto")
        for module in (root / package).rglob("*.py")
    )


def _await_new_build() -> None:
    """Wait until a new build of the package has served, and raise if it has failed."""
    build = Path(sys.prefix)
    if not (is_packaged() and has_systemd()):
        return
    if (build / PREVIOUS).is_dir() or CURRENT_BUILD.resolve() != build:
        systemctl("start", WATCH_UNIT, seconds=_WATCH_SECONDS)
        if failure := upgrade_failure():
            raise FailedPrecondition(failure)
        if CURRENT_BUILD.resolve() != build:
            raise FailedPrecondition(
                f"the upgrade has failed: see `journalctl -u {WATCH_UNIT}`"
            )
    if (build / PREVIOUS).is_dir():
        print("This build has not served yet. If it keeps crashing, the previous one returns.")


def _restart() -> None:
    systemctl("daemon-reload")
    if subprocess.call((own_program("shoal"), "restart")):
        _await_new_build()
        again = "dpkg --configure shoal" if is_packaged() else "shoal install"
        raise FailedPrecondition(f"the installation is not complete: run `{again}` to continue")
