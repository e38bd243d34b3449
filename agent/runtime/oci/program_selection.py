"""Chooses the OCI runtime program, runc or crun, for each container.

An existing container stays with the program that created it, even if the installation or
configuration changes; the programs' state directories identify it. Used by
`agent.runtime.oci.runtime`.
"""

from pathlib import Path

from agent.runtime.oci.crun import Crun
from agent.runtime.oci.oci_program import OciProgram
from agent.runtime.oci.runc import Runc


class Programs:
    """The OCI runtimes runc and crun; `default` names the one used unless specified."""

    def __init__(self, root: Path, default: str, copies: Path | None = None) -> None:
        known = (Runc(root / Runc.name, copies), Crun(root / Crun.name, copies))
        self._all = {program.name: program for program in known}
        self._default = self._all[default]

    def prepare(self) -> None:
        """Create the programs' state directories."""
        for program in self._all.values():
            program.root.mkdir(parents=True, exist_ok=True, mode=0o700)

    def choose(self, requested: str) -> OciProgram:
        """Return the requested OCI runtime if installed, else an installed fallback."""
        wanted = self._all.get(requested, self._default)
        others = (self._default, *self._all.values())
        return next((program for program in (wanted, *others) if program.path), wanted)

    def owner(self, container: str) -> OciProgram | None:
        """Return the OCI runtime that created the container, or None if unknown.

        If both have state, the newer wins.
        """
        # COMPAT(stored 0.1): Agents of 0.1 know only runc, and leave crun's state behind when
        # they stop its containers.
        last_started = {
            program.last_started(container): program for program in self._all.values()
        }
        latest = max(last_started)
        return last_started[latest] if latest else None

    def remove_state(self, container: str) -> None:
        """Delete a container's old runc and crun state before it is recreated."""
        while (owner := self.owner(container)) is not None:
            owner.remove_state(container)
