"""What a snapshot of a volume contains, as the node records it in restic's tags. Pure.

Tags come from storage that others may have written. They select a file and a built-in loader,
and never a command or an image.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Literal, Self

import msgspec
from msgspec import field

from shoal.model.errors import FailedPrecondition
from shoal.model.formats.json_names import FullJSON

FILES_DIRECTORY = "_data"
"""The directory in a snapshot of files that has the volume's content, owner and mode."""
BEFORE_RESTORE = "before restore"
"""The tag `reason` of the snapshot that a restore takes while the services are stopped."""
BEFORE_UPDATE = "before update"
"""The tag `trigger` of the snapshots that a rollout waits for."""
DOUBT = "doubt"
"""The tag that says why a snapshot may be inconsistent, or lacks data."""
COPY_OF_FAILED = "copy-of-failed"
"""The tag of data on which a service has failed: the IDs of the restored snapshots.

Spaces separate them. There are several if the service has failed after several restores.
"""
MEMBER_OF, MEMBER_IMAGE = "member-of", "member-image"
"""The tags of a member's volume, which a restore before the first deploy cannot recognize."""
PART, OTHER_FILES = "part", "other-files"
"""A dump's tag `other-files` is the ID of a snapshot whose only tag is `part=other-files`."""
AFTER_DUMP = "after-dump"
"""If those files change during the dump, a later snapshot has the dump's ID in this tag."""


class DumpFormat(StrEnum):
    """The program that wrote a dump; `CUSTOM` is a command from a label."""

    POSTGRES = "postgres"
    MYSQL = "mysql"
    MONGODB = "mongodb"
    REDIS = "redis"
    CUSTOM = "custom"

    @property
    def file_name(self) -> str:
        """The name of the only file in the snapshot."""
        names = {self.MONGODB: "dump.archive", self.REDIS: "dump.rdb", self.CUSTOM: "dump"}
        return names.get(self, "dump.sql")


class SnapshotContent(FullJSON, frozen=True, kw_only=True):
    """A volume's files, or a dump if `format` is set.

    Attributes:
        dumped_by: the service that wrote the dump, by its name in the app.
        labels: the volume's labels.
        image: the image that wrote the dump; only for messages.
        other_files: the snapshot of the files that the dump does not stand for, if any.
        directory: where in those files the database was.
        variables: those from which the image writes the settings among those files.
        is_standby: the dumped PostgreSQL followed a primary.
    """

    format: DumpFormat | None = None
    dumped_by: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    image: str = ""
    other_files: str = ""
    directory: str = ""
    variables: Mapping[str, str] = field(default_factory=dict)
    is_standby: bool = False

    @property
    def kind(self) -> str:
        return "files" if self.format is None else "dump"

    def tags(self) -> dict[str, str]:
        tags = {"kind": self.kind, "labels": msgspec.json.encode(self.labels).decode()}
        if self.format is not None:
            tags |= {"format": self.format.value, "dumped-by": self.dumped_by}
        if self.image:
            tags["image"] = self.image
        if self.is_standby:
            tags["standby"] = "true"
        if self.other_files:
            tags |= {OTHER_FILES: self.other_files, "directory": self.directory}
            tags["variables"] = msgspec.json.encode(self.variables).decode()
        return tags

    @classmethod
    def of(cls, tags: Mapping[str, str]) -> Self:
        """Read a snapshot's tags; raise FailedPrecondition for unknown content."""
        try:
            kind = msgspec.convert(tags.get("kind", ""), Literal["files", "dump"])
            return cls(
                format=DumpFormat(tags.get("format", "")) if kind == "dump" else None,
                dumped_by=tags.get("dumped-by", ""),
                labels=msgspec.json.decode(tags.get("labels", "{}"), type=dict[str, str]),
                image=tags.get("image", ""),
                other_files=tags.get(OTHER_FILES, ""),
                directory=tags.get("directory", ""),
                variables=msgspec.json.decode(tags.get("variables", "{}"), type=dict[str, str]),
                is_standby="standby" in tags,
            )
        except (ValueError, msgspec.MsgspecError) as error:
            raise FailedPrecondition(
                f"this version of Shoal did not write the snapshot ({error}): upgrade Shoal, or"
                " restore it with restic"
            ) from error
