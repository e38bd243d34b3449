"""The system packages that a host needs, installed without starting their services."""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile

from shoal.cli.apt_locks import RETRY_SECONDS, WAIT_VARIABLE, lock_obstacle
from shoal.cli.install.layout import own_program
from shoal.cli.install.steps import InstallStep
from shoal.common.clock import monotonic
from shoal.common.host.programs.keepalived import find_keepalived
from shoal.common.host.service.package_builds import is_packaged
from shoal.common.linux.programs import run_program
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.floating_ip import INSTALL_COMMAND

HOST_PACKAGES = (
    *("runc", "crun", "conmon", "tini", "nftables", "iproute2", "procps", "mount"),
    *("ca-certificates", "wireguard-tools", "wireguard-go", "zstd", "restic", "keepalived"),
    *("git", "openssh-client"),
)
"""Packages that every host needs; also the Debian package's dependencies."""

_ONLY_FOR = {
    "keepalived": "a floating IP",
    "git": "a deploy from git",
    "openssh-client": "a deploy from git",
}
_SERVICES = {
    "etcd-server": "etcd",
    "keepalived": "keepalived",
    "openssh-server": "ssh",
    "docker-registry": "docker-registry",
    "prometheus": "prometheus",
}
_STATIC_TINI = Path("/usr/bin/tini-static")
"""Runs as a container's init. After Debian 13, it is in the package tini-static."""
_POLICY = Path("/usr/sbin/policy-rc.d")
_SAVED_POLICY = _POLICY.with_name("policy-rc.d.before-shoal")


def package_steps(extra: Sequence[str]) -> Iterator[InstallStep]:
    """Plan the missing packages, and the docker CLI if there is none."""
    wanted = [*extra] if is_packaged() else ["etcd-server", *HOST_PACKAGES, *extra]
    if shutil.which("apt-get") is None and wanted:
        yield InstallStep(
            "skip these packages, as there is no apt-get; install them yourself:"
            f" {' '.join(wanted)}"
        )
        return
    installed = _installed()
    optional = _ONLY_FOR.keys() - extra
    if "keepalived" in optional and find_keepalived():  # from source, it has its own unit
        installed.add("keepalived")
    if missing := [name for name in dict.fromkeys(wanted) if name not in installed]:
        text = f"install these packages without starting their services: {' '.join(missing)}"
        yield InstallStep(
            text, partial(_install_needed, missing, sorted(optional & {*missing}))
        )
    if shutil.which("docker") is None and not own_program("docker").exists():
        yield InstallStep(
            f"unpack the docker CLI (no daemon) as {own_program('docker')}", _get_docker
        )


def _installed() -> set[str]:
    """Return installed and provided package names.

    Installing runc would remove Docker's containerd.io, which provides it.
    """
    form = "${db:Status-Status} ${Package} ${Provides}\n"
    listed = run_program(("dpkg-query", "-W", "-f", form), seconds=120).output
    rows = (line.replace(",", " ").split() for line in listed.splitlines())
    names = {name for row in rows if row[:1] == ["installed"] for name in row[1:]}
    return names if _STATIC_TINI.exists() else names - {"tini"}


def _install_needed(packages: Sequence[str], optional: Sequence[str]) -> None:
    """Go on without `optional`, so that a host without a package mirror can be upgraded."""
    try:
        install_packages(packages)
    except FailedPrecondition:
        if not optional:
            raise
        if needed := [name for name in packages if name not in optional]:
            install_packages(needed)
        for name in optional:
            command = (
                INSTALL_COMMAND if name == "keepalived" else f"sudo apt-get install {name}"
            )
            print(
                f"shoal: apt-get could not install {name}, which only {_ONLY_FOR[name]} needs."
                f" Before you use one, run `{command}`",
                file=sys.stderr,
            )


def install_packages(packages: Sequence[str]) -> None:
    """Install or upgrade packages."""
    _refresh()
    if "tini" in packages and _is_available("tini-static"):
        packages = (*packages, "tini-static")
    install = ("-y", "install", "--no-install-recommends", "--", *packages)
    status = _apt_get("--download-only", *install)
    # `check` waits for dpkg's lock while its holder may still restart services.
    if not (status := status or _apt_get("check")):
        with _services_forbidden():
            status = _apt_get(*install, runs_dpkg=True)
    if status:
        raise FailedPrecondition(f"apt-get could not install {' '.join(packages)}")
    for service in filter(None, map(_SERVICES.get, packages)):
        command = (
            ("systemctl", "--no-reload", "disable", f"{service}.service")
            if shutil.which("systemctl")
            else ("update-rc.d", service, "disable")
        )
        if run_program(command, seconds=120).status:
            print(f"shoal: could not keep {service} from starting at boot", file=sys.stderr)


@contextmanager
def _services_forbidden() -> Iterator[None]:
    """Keep packages from starting their services, then restore the policy."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _exit_once)
    if os.path.lexists(_POLICY) and not os.path.lexists(_SAVED_POLICY):
        _POLICY.rename(_SAVED_POLICY)
    try:
        _POLICY.write_text("#!/bin/sh\nexit 101\n")
        _POLICY.chmod(0o755)
        yield
    finally:
        _POLICY.unlink(missing_ok=True)
        if os.path.lexists(_SAVED_POLICY):
            _SAVED_POLICY.rename(_POLICY)


def _exit_once(number: int, _frame: object) -> None:
    signal.signal(number, signal.SIG_IGN)  # `timeout` sends its signal twice
    sys.exit(128 + number)


def _get_docker() -> None:
    _refresh()
    package = "docker-cli" if _is_available("docker-cli") else "docker.io"
    with TemporaryDirectory() as scratch:
        shutil.chown(scratch, "_apt")
        if _apt_get("download", package, directory=scratch):
            raise FailedPrecondition(f"apt-get could not download {package}")
        archive = next(Path(scratch).glob("*.deb"))
        unpacked = run_program(("dpkg-deb", "-x", str(archive), scratch), seconds=600)
        if unpacked.status:
            raise FailedPrecondition(f"{package} could not be unpacked: {unpacked.output}")
        shutil.copy(Path(scratch, "usr/bin/docker"), own_program("docker"))


def _is_available(package: str) -> bool:
    shown = run_program(("apt-cache", "show", package), seconds=120).output
    return f"Package: {package}" in shown.splitlines()


@cache
def _refresh() -> None:
    if _apt_get("update"):
        print("shoal: apt-get update failed; using the existing package lists", file=sys.stderr)


def _apt_get(*words: str, directory: str | None = None, runs_dpkg: bool = False) -> int:
    """Run apt-get and return its status. Retry while another process holds a lock."""
    since, shown = monotonic(), ""
    while True:
        status, errors = _attempt(words, directory, runs_dpkg=runs_dpkg)
        obstacle = lock_obstacle(errors, since) if status else ""
        if not obstacle:
            sys.stderr.write(errors)
            return status
        if os.environ.get(WAIT_VARIABLE) == "no":
            raise FailedPrecondition(f"{obstacle}:\n{errors}")
        if obstacle != shown:
            print(f"shoal: waiting: {obstacle}", file=sys.stderr)
            shown = obstacle
        time.sleep(RETRY_SECONDS)


def _attempt(
    words: Sequence[str], directory: str | None, *, runs_dpkg: bool
) -> tuple[int, str]:
    """Return apt-get's status and errors. dpkg finishes even if this command is interrupted."""
    with TemporaryFile("w+", errors="replace") as errors:
        process = subprocess.Popen(
            ("apt-get", "-qq", *words),
            env={**os.environ, "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C.UTF-8"},
            cwd=directory,
            stdout=sys.stderr,
            stderr=errors,
            start_new_session=runs_dpkg,
        )
        try:
            process.wait()
        finally:
            if not runs_dpkg:
                process.terminate()
            process.wait()
        errors.seek(0)
        return process.returncode, errors.read()
