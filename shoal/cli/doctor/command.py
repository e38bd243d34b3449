"""`shoal doctor`, imported by name in `__main__`: runs all checks; exits 1 on a problem."""

import argparse
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from shoal.cli.client.endpoint import SshEndpoint, UnixEndpoint, find_endpoint
from shoal.cli.client.saved_clusters import SavedClusters
from shoal.cli.doctor.checks import CHECKS, Check
from shoal.cli.doctor.finding import CheckedHost, Finding, Level, problem
from shoal.cli.doctor.ports import with_chosen_ports
from shoal.cli.tables import add_json_argument
from shoal.common.host.config import DEFAULT_FILE, load_config
from shoal.common.host.host_problems import HostProblems
from shoal.common.linux.checked_reads import DamagedFile
from shoal.model.api.host_problems import DISK_STALLED, advice_of
from shoal.model.errors import InvalidArgument
lazy from shoal.cli.doctor.other_host import run_over_ssh

_MARKS = {Level.OK: " ok ", Level.WARNING: "warn", Level.PROBLEM: "FAIL"}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_json_argument(parser, "print one JSON object")
    parser.add_argument("--quiet", action="store_true", help="print only warnings and problems")
    parser.add_argument("--config", type=Path, metavar="FILE", help=f"TOML; {DEFAULT_FILE}")
    parser.add_argument("--state", metavar="DIR", help="the host's state directory")
    parser.add_argument("--run", metavar="DIR", help="the host's run directory")
    parser.add_argument("--address", metavar="ADDR", help="the host's IP address")
    parser.add_argument(
        "-H",
        dest="docker_host",
        metavar="ADDRESS",
        help="check another host: ssh://USER@HOST (default: this machine)",
    )


def run(arguments: argparse.Namespace) -> int:
    """Run all checks and print the findings."""
    flags = vars(arguments)
    if url := flags.pop("docker_host", None):
        endpoint = find_endpoint(url, "", os.environ)
        if isinstance(endpoint, SshEndpoint):
            return run_over_ssh(endpoint, flags)
        if not isinstance(endpoint, UnixEndpoint):
            raise InvalidArgument(
                "the checks read a host's files, which the API does not serve: use"
                " -H ssh://USER@HOST, or `shoal status` for the cluster's problems"
            )
        flags["run"] = flags["run"] or os.path.dirname(endpoint.path)
    json_output, quiet = flags.pop("json"), flags.pop("quiet")
    flags["address"] = flags["address"] or "127.0.0.1"  # works without a route too
    host = CheckedHost(config=with_chosen_ports(load_config(flags.pop("config"), flags)))
    found = _stalled_disks(host) or [
        (check.subject, finding) for check in CHECKS for finding in run_check(check, host)
    ]
    has_problem = any(finding.level is Level.PROBLEM for _, finding in found)
    sys.stdout.write(as_json(found) if json_output else as_text(found, quiet=quiet))
    if not json_output and (hint := laptop_hint(Path(host.config.state), os.environ)):
        sys.stdout.write(f"{hint}\n")
    return int(has_problem)


def _stalled_disks(host: CheckedHost) -> list[tuple[str, Finding]]:
    """Return the disks that the agent has found blocked. The checks would hang on them."""
    return [
        ("disk", problem(f"{found.title}, so no check has run", advice_of(found.remedies)))
        for found in HostProblems(host.config.run).all()
        if found.id.startswith(DISK_STALLED)
    ]


def laptop_hint(state: Path, environment: Mapping[str, str]) -> str:
    """Say where to check the default cluster, on a machine that has never been a host."""
    if os.path.exists(state):
        return ""
    try:
        cluster = SavedClusters.load(environment).default_cluster
    except InvalidArgument as error:
        return str(error)
    if cluster is None:
        return ""
    return (
        f"These checks are about this machine. For the cluster {cluster.name} and its mesh, run"
        " `shoal cluster status`, or `shoal doctor` on one of its hosts."
    )


def run_check(check: Check, host: CheckedHost) -> list[Finding]:
    """Return the findings of a check. If the check itself fails, that is a finding."""
    try:
        return list(check.run(host))
    except DamagedFile as damage:
        return [problem(f"the check failed: {damage}", "see the findings about the state")]
    except OSError as error:
        return [
            problem(
                f"the check failed: {error}", "run it as root; if it still fails, report it"
            )
        ]


def as_json(found: list[tuple[str, Finding]]) -> str:
    """Return all findings and the number of each level as JSON."""
    rows: list[dict[str, Any]] = [
        {"subject": subject, **msgspec.to_builtins(finding)} for subject, finding in found
    ]
    counts = {level.value: sum(e.level is level for _, e in found) for level in Level}
    return msgspec.json.encode({"counts": counts, "findings": rows}).decode() + "\n"


def as_text(found: list[tuple[str, Finding]], *, quiet: bool) -> str:
    """Return one line per finding, each followed by its advice."""
    lines = []
    for subject, each in found:
        if quiet and each.level is Level.OK:
            continue
        lines.append(f"[{_MARKS[each.level]}] {subject}: {each.says}")
        if each.helps:
            lines.append(f"       {each.helps}")
    problems = sum(finding.level is Level.PROBLEM for _, finding in found)
    warnings = sum(finding.level is Level.WARNING for _, finding in found)
    lines.append(
        f"{problems} problems, {warnings} warnings, {len(found) - problems - warnings}"
        " checks passed"
    )
    return "\n".join(lines) + "\n"
