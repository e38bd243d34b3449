"""The result of a check, and the host that it inspects."""

import json
from collections.abc import Sequence
from enum import StrEnum
from typing import Any

import msgspec

from shoal.common.host.config import HostConfig
from shoal.common.host.mesh_file import load_membership
from shoal.common.linux.programs import ProgramResult, run_program
from shoal.model.api.mesh import MeshMembership
from shoal.model.errors import FailedPrecondition


class Level(StrEnum):
    """Severity of a finding. Problems stop Shoal from working; warnings may do so later."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """One sentence about the host. `helps` is the advice, empty if nothing is wrong."""

    level: Level
    says: str
    helps: str = ""


def ok(says: str) -> Finding:
    return Finding(level=Level.OK, says=says)


def warning(says: str, helps: str) -> Finding:
    return Finding(level=Level.WARNING, says=says, helps=helps)


def problem(says: str, helps: str) -> Finding:
    return Finding(level=Level.PROBLEM, says=says, helps=helps)


class CheckedHost(msgspec.Struct, frozen=True, kw_only=True):
    """The host that is checked, with its configuration. Its daemons may be running or not."""

    config: HostConfig

    def mesh(self) -> MeshMembership | None:
        """Return its mesh membership. The check `mesh` reports a file that is unreadable."""
        try:
            return load_membership(self.config)
        except FailedPrecondition, OSError:
            return None

    def nftables(self) -> list[dict[str, Any]] | None:
        """Return the objects of its ruleset. The check `firewalls` reports a failure."""
        answer = self.run(("nft", "-j", "list", "ruleset"))
        is_listed = answer.status == 0 and answer.output
        return json.loads(answer.output).get("nftables", []) if is_listed else None

    def run(self, command: Sequence[str], stdin: str = "") -> ProgramResult:
        """Run a command and return its output. A missing program has the status 127."""
        return run_program(command, stdin)
