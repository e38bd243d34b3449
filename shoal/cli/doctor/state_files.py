"""Finds damaged state files that no daemon has reported, such as while Shoal is stopped."""

from collections.abc import Iterator
from pathlib import Path

from shoal.cli.doctor.finding import CheckedHost, Finding, problem, warning
from shoal.cli.doctor.reported_problems import advice_of
from shoal.common.cluster.vital_files import vital_files
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile, read_checked, read_json
from shoal.model.api.problems import Severity

_JSON_FILES = (
    "agent.json",
    "plugin-lists.json",
    "plugin-volumes/*.json",
    "plugins/*/plugin.json",
    "networks/**/*.json",
    "roles.json",
    "shares.json",
    "volumes/*/outdated.json",
    "volumes/*/volume.json",
)
_RESTART = "`sudo shoal restart` repairs it, or says what it costs; containers keep running"


def state_files(host: CheckedHost) -> Iterator[Finding]:
    state = Path(host.config.state)
    damaged = DamagedFiles(state, host.config.run)
    try:
        for files in vital_files(host.config):
            finding = warning if files.severity == Severity.WARNING else problem
            for damage in files.damages():
                if damaged.is_reported(damage.path):
                    continue
                if files.has_spare():
                    yield finding(
                        str(damage), "Shoal restores it from its spare copy when it runs"
                    )
                else:
                    yield finding(f"{damage}. {files.effect}", advice_of(files.remedies))
        for damage in _damaged_records(state):
            if not damaged.is_reported(damage.path):
                yield problem(str(damage), _RESTART)
    except PermissionError:
        return  # the check `kernel` asks for root


def _damaged_records(state: Path) -> Iterator[DamagedFile]:
    records = [file for pattern in _JSON_FILES for file in state.glob(pattern)]
    for file in (*records, *state.glob("containers/*/container.json")):
        try:
            if file.name == "container.json":
                read_checked(file, _check_lines)
            else:
                read_json(file, dict)
        except DamagedFile as damage:
            yield damage
        except FileNotFoundError:
            continue  # its object was removed meanwhile


def _check_lines(content: bytes) -> None:
    """A container's record is a file of lines, whose last one may be incomplete."""
    if not any(line[:1] + line[-1:] == b"{}" for line in content.splitlines()):
        raise ValueError("it has no complete record")
