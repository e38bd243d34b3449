"""Reads the containers' records when the agent starts, and keeps those that are damaged.

Blocking. A container without any usable record is listed as dead until a user removes it.
"""

import contextlib
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import structlog

from agent.engine import monitor_files, records
from agent.engine.container import Container, Directories
from agent.engine.records import Record, State
from agent.volumes.local_driver import Volumes
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile, read_checked, spare_of
from shoal.common.linux.listings import matching
from shoal.common.linux.synced_files import replace_file
from shoal.model.api.host_problems import Remedy
from shoal.model.api.problems import Severity
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.nodes.state_records import ANY_ID, JOURNAL
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY

_log = structlog.get_logger(__name__)

_RESTORED = "Shoal has restored the container from a spare copy. Check the disk for errors."


def load_containers(directories: Directories) -> Iterator[tuple[Path, Container | None]]:
    """Yield each directory and its container; None if a creation or removal was cut short."""
    complete = monitor_files.container_ids(directories.containers)
    for name in sorted(
        complete.union(path.name for path in matching(directories.containers, ANY_ID))
    ):
        directory = directories.containers / name
        try:
            record = _load(directory, directories)
            if record is None and name in complete:
                raise directories.files.damaged.mark_lost(directory / records.FILE_NAME)
        except DamagedFile as damage:
            if directory.is_dir():  # else the disk is full or read-only
                yield directory, _stand_in(damage, directories)
        else:
            is_over = record is None or record.state.status == "removing"
            yield (
                directory,
                None if record is None or is_over else directories.container(record),
            )


def keep_lost_volumes(
    containers: Iterable[Container], volumes: Volumes, damaged: DamagedFiles
) -> None:
    """Find the volumes that are gone, although none can be removed while a container has it."""
    lacks_claims = damaged.is_reported(volumes.directory.with_name(JOURNAL))
    for container in containers:
        for mount in container.record.mounts:
            is_plain = mount.source == str(volumes.directory / mount.name / FILES_DIRECTORY)
            # An old task may have used a volume that was then replicated, and has moved away.
            is_needed = (
                not container.record.owner or lacks_claims or volumes.services_of(mount.name)
            )
            if mount.type == "volume" and is_plain and is_needed:
                volumes.expect(mount.name)


def _load(directory: Path, directories: Directories) -> Record | None:
    file, files = directory / records.FILE_NAME, directories.files
    try:
        content, record = files.read_checked(file, lambda data: _parse(data, directory))
    except FileNotFoundError:
        if (spare := _spare(directory)) is None:
            return None
        if spare[1].state.status != "removing":
            files.damaged.set_aside(DamagedFile(file, "it is missing"), _RESTORED)
            _put_back(file, spare[0])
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
        f"The container is stopped, and listed as {name}. What is left of its log is in"
        f" {directory}, and of the files that it has written in {directory}/fs/upper. A service"
        " replaces it by itself. No volume is pruned on this node until you remove it."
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
