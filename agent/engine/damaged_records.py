"""Reads the containers' records when the agent starts, and keeps those that are damaged.

Blocking. A container without any usable record is listed as dead until a user removes it.
"""

import contextlib
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import structlog

from agent.engine import records
from agent.engine.container import Container, Directories
from agent.engine.records import Record, State
from shoal.common.linux.checked_reads import DamagedFile, read_checked, spare_of
from shoal.common.linux.synced_files import replace_file
from shoal.model.api.host_problems import Remedy
from shoal.model.api.problems import Severity
from shoal.model.container import ContainerConfig, HostConfig

_log = structlog.get_logger(__name__)

_RESTORED = "Shoal has restored the container from a spare copy. Check the disk for errors."


def load_containers(directories: Directories) -> Iterator[tuple[Path, Container | None]]:
    """Yield each directory and its container; None if a creation or removal was cut short."""
    for directory in sorted(directories.containers.iterdir()):
        if not directory.is_dir():
            continue
        try:
            record = _load(directory, directories)
        except DamagedFile as damage:
            yield directory, _stand_in(damage, directories)
        else:
            is_over = record is None or record.state.status == "removing"
            yield (
                directory,
                None if record is None or is_over else directories.container(record),
            )


def _load(directory: Path, directories: Directories) -> Record | None:
    file, files = directory / records.FILE_NAME, directories.files
    try:
        content, record = files.read_checked(file, lambda data: _parse(data, directory))
    except FileNotFoundError:
        if (spare := _spare(directory)) is None:
            return None
        _put_back(file, spare[0])  # after a removal that was cut short, it says "removing"
        return spare[1]
    except DamagedFile as damage:
        if (spare := _spare(directory)) is None:
            raise
        if files.damaged.set_aside(damage, _RESTORED):
            _put_back(file, spare[0])
        return spare[1]
    files.damaged.intact(file)
    spare = _spare(directory)
    if spare is not None and len(spare[0]) > len(content) and spare[0].startswith(content):
        _put_back(file, spare[0])  # it was cut, as a power cut can do
        return spare[1]
    if spare is None or spare[1] != record:
        records.replace_spare(file, content)
    return record


def _parse(content: bytes, directory: Path) -> tuple[bytes, Record]:
    record = records.read(content)
    record.check_id(directory.name)
    return content, record


def _spare(directory: Path) -> tuple[bytes, Record] | None:
    file = spare_of(directory / records.FILE_NAME)
    with contextlib.suppress(FileNotFoundError, DamagedFile):
        return read_checked(file, lambda data: _parse(data, directory))
    return None


def _put_back(file: Path, content: bytes) -> None:
    try:
        replace_file(file, content)
    except OSError as error:  # the next change writes the whole record
        _log.error("file not restored", path=str(file), reason=str(error))
    else:
        _log.warning("file restored from its spare copy", path=str(file))


def _stand_in(damage: DamagedFile, directories: Directories) -> Container:
    directory = damage.path.parent
    name = f"damaged-{directory.name[:12]}"
    effect = (
        f"The container is stopped, and listed as {name}. Its log is in {directory}, and the"
        f" files that it has written are in {directory}/fs/upper. A service replaces it by"
        " itself. No volume is pruned on this node until you remove it."
    )
    remove = Remedy(
        label="Remove the container. That deletes those files and its log, but no volume",
        command=f"docker rm {name}",
    )
    directories.files.damaged.report(damage, effect, (remove,), Severity.WARNING)
    container = directories.container(
        Record(
            id=directory.name,
            name=name,
            created_at=datetime.fromtimestamp(directory.stat().st_mtime, UTC),
            image_id="",
            config=ContainerConfig(),
            host_config=HostConfig(),
            network="none",
            state=State(status="dead", error=str(damage)),
        )
    )
    container.damage = str(damage)
    return container
