"""Finds damaged state files that no daemon has reported, such as while Shoal is stopped."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import msgspec

from shoal.cli.doctor.finding import CheckedHost, Finding, problem, warning
from shoal.common.cluster.vital_files import vital_files
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.state_layout import missing_directories, wrong_entries
from shoal.common.linux.checked_reads import DamagedFile, read_checked, read_json
from shoal.model.api.host_problems import advice_of
from shoal.model.api.problems import Severity
from shoal.model.nodes.container_record import BaseRecord, current_line
from shoal.model.nodes.state_records import (
    ANY_ID,
    CONTAINER,
    CONTAINERS,
    JSON_OBJECTS,
    PLUGIN_LISTS,
    SHARES,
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
        layout = (*wrong_entries(state), *missing_directories(state))
        for damage in (*layout, *_damaged_records(state)):
            if not damaged.is_reported(damage.path):
                yield problem(str(damage), _RESTART)
    except PermissionError:
        return  # the check `kernel` asks for root


def _damaged_records(state: Path) -> Iterator[DamagedFile]:
    patterns = (*JSON_OBJECTS, f"{CONTAINERS}/{ANY_ID}/{CONTAINER}")
    # Only a name with a wildcard also matches a link to nothing.
    for file in (
        file for pattern in patterns for file in state.glob(f"{pattern[:-1]}[{pattern[-1]}]")
    ):
        try:
            if file.name == CONTAINER:
                read_checked(file, partial(_check_container, file.parent.name))
            elif not read_json(file, dict) and file.name not in (SHARES, PLUGIN_LISTS):
                yield DamagedFile(file, "it has no fields")
        except DamagedFile as damage:
            yield damage
        except FileNotFoundError:
            continue  # its object was removed meanwhile


def _check_container(directory: str, content: bytes) -> None:
    msgspec.json.decode(current_line(content), type=BaseRecord).check_id(directory)
