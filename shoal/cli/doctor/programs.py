"""Check the programs that Shoal runs: installed, new enough, without known bugs."""

import shutil
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from shoal.cli.doctor.finding import CheckedHost, Finding, Level, ok, problem, warning
from shoal.common.host import oci_runtimes
from shoal.common.host.etcd_programs import choose_etcd
from shoal.common.host.programs.etcd_known_bugs import (
    Version,
    find_version,
    known_bugs_of,
    version_text,
)
from shoal.common.host.release_files import load_member_format
from shoal.common.linux.mountinfo import mounts
from shoal.common.outbound.credential_helpers import helper_for
from shoal.model.formats.registry_auth import registry_of


class Program(NamedTuple):
    """A program: how to get its version, the oldest supported one, its Debian package."""

    name: str
    version_arguments: tuple[str, ...]
    oldest: Version
    package: str


PROGRAMS = (
    Program("conmon", ("--version",), (2, 0, 25), "conmon"),
    Program("nft", ("--version",), (0, 9, 8), "nftables"),
    Program("ip", ("-V",), (), "iproute2"),
)
RUNC, CRUN = (
    Program(name, ("--version",), oldest, name)
    for name, oldest in oci_runtimes.MIN_VERSIONS.items()
)
ETCD = Program("etcd", ("--version",), (3, 4, 23), "etcd-server")
RESTIC = Program("restic", ("version",), (0, 14, 0), "restic")


def programs(host: CheckedHost) -> Iterable[Finding]:
    """Check that the required programs, except etcd, are installed and recent."""
    v2 = all(mount.filesystem != "cgroup" for mount in mounts())
    configured = host.config.default_runtime
    runc, crun = (
        _find(host, program, oci_runtimes.find_runtime(program.name))
        for program in (RUNC, CRUN)
    )
    yield from judge_runtimes(runc, crun, v2=v2, configured=configured)
    yield from judge_escapes({RUNC.name: runc[1], CRUN.name: crun[1]})
    for program in PROGRAMS:
        yield judge(program, *_find(host, program, program.name))
    yield judge_restic(*_find(host, RESTIC, RESTIC.name))


def etcd(host: CheckedHost) -> Iterable[Finding]:
    """Check etcd, which only managers need."""
    found, output = _find(host, ETCD, choose_etcd(host.config).path)
    finding = judge(ETCD, found, output)
    yield finding
    if number := find_version(output):
        yield from judge_etcd(number)
    member = load_member_format(host.config.state)
    if member is not None and member.current.etcd < number[:2]:
        yield warning(
            f"this manager still runs etcd {version_text(member.current.etcd)}",
            "`shoal upgrade finish`, once every manager has this version",
        )


def credential_helpers(host: CheckedHost) -> Iterable[Finding]:
    """Check that the programs that `credential_helpers` names are installed."""
    for registry in host.config.credential_helpers:
        helper = helper_for(registry_of(registry), host.config.credential_helpers)
        if helper and shutil.which(helper) is None:
            yield problem(
                f"there is no {helper} on this host, which credential_helpers names for"
                f" {registry}: pulls that need it fail",
                "install it into a directory of PATH, or correct host.toml",
            )


def judge(program: Program, path: str, output: str) -> Finding:
    """Judge whether a program is installed and new enough."""
    if not path:
        return problem(
            f"{program.name} is not installed on this host",
            f"`apt-get install {program.package}`, or `shoal install`",
        )
    number = find_version(output)
    if program.oldest and not number:
        return warning(f"{path} reports no version: {output[:80]!r}", "check that it runs")
    if number < program.oldest:
        oldest = ".".join(map(str, program.oldest))
        return problem(
            f"{path} is {version_text(number)}; Shoal needs {oldest} or newer",
            f"install a newer {program.package}",
        )
    return ok(f"{path}{' is ' + version_text(number) if number else ''}")


def judge_restic(path: str, output: str) -> Finding:
    """Check restic, which only scheduled backups of volumes need."""
    finding = judge(RESTIC, path, output)
    if finding.level is Level.OK:
        return finding
    return warning(f"{finding.says}: scheduled backups of volumes need it", finding.helps)


def judge_runtimes(
    runc: tuple[str, str], crun: tuple[str, str], *, v2: bool, configured: str
) -> Iterable[Finding]:
    """Check runc and crun, each given as (path, `--version` output)."""
    is_runc_safer = oci_runtimes.is_runc_safer({RUNC.name: runc[1], CRUN.name: crun[1]})
    default = configured or (CRUN.name if v2 and not is_runc_safer else RUNC.name)
    crun_finding = judge(CRUN, *crun)
    if default == oci_runtimes.CRUN:
        if crun_finding.level is Level.OK:
            yield crun_finding
            return
        yield warning(
            f"{crun_finding.says}: runc is used instead, with twice the overhead",
            crun_finding.helps,
        )
    yield judge(RUNC, *runc)
    if runc[0].startswith(oci_runtimes.SPARE_DIRECTORY):
        yield warning(
            "runc was uninstalled, and Shoal's copy of it gets no security updates",
            "`apt-get install runc`",
        )


def judge_escapes(outputs: Mapping[str, str]) -> Iterable[Finding]:
    """Check the `--version` output of each runtime, because a deployer can choose either."""
    old, wanted = [], []
    for name, output in outputs.items():
        version = find_version(output)
        if version and (fixed := oci_runtimes.missing_fix(name, version)):
            old.append(f"{name} {version_text(version)}")
            wanted.append(f"{name} {version_text(fixed)}")
    if old:
        yield warning(
            f"container escapes are known for {' and '.join(old)}: unless your distribution has"
            " added all fixes, a hostile image, Dockerfile or deployer may become root here",
            "run only images and deployers that you trust, or install"
            f" {' and '.join(wanted)}, or the latest release",
        )


def judge_etcd(number: Version) -> Iterable[Finding]:
    """Yield a finding for each known bug of an etcd version."""
    for bug in known_bugs_of(number):
        make = problem if bug.is_severe else warning
        yield make(
            f"etcd {version_text(number)} {bug.what}",
            f"use etcd {version_text(bug.fixed_in)} or newer: install a Debian package of Shoal"
            " that has it, or set `etcd` in host.toml to its path",
        )


def _find(host: CheckedHost, program: Program, name: str) -> tuple[str, str]:
    path = shutil.which(name) or ""
    return path, host.run((path, *program.version_arguments)).output if path else ""
