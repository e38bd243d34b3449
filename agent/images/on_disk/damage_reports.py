"""Tells users which files of the image store are damaged, and what to do. Blocking."""

import shlex
from collections.abc import Callable, Sequence
from pathlib import Path

from agent.images.image import Origin
from agent.images.on_disk.catalog import ImageRecord, familiar
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile
from shoal.model.api.host_problems import Remedy

_SHOWN = 3


class DamageReports:
    """Reports damage in the image store. Lost blobs are named with their images.

    Attributes:
        owners: returns the images that a blob belongs to.
        on_lost: called after each report, from any thread.
    """

    def __init__(self, damaged: DamagedFiles) -> None:
        self._damaged = damaged
        self.owners: Callable[[str], Sequence[ImageRecord]] = lambda _: ()
        self.on_lost: Callable[[], None] = lambda: None

    def set_aside(self, damage: DamagedFile) -> None:
        """Take a damaged blob out of the store. One that no image needs is deleted."""
        if owners := self.owners(f"sha256:{damage.path.name}"):
            self._damaged.set_aside(damage, _effect(owners), _remedies(owners))
            self.on_lost()
        else:
            self._damaged.discard(damage)

    def lost_signatures(self, damage: DamagedFile) -> None:
        owners = self.owners(f"sha256:{damage.path.stem}")
        effect = (
            f"The image {listed([name_of(record) for record in owners])} counts as unsigned"
            " until it is pulled again. Tasks that need its signatures do that by themselves."
        )
        self._damaged.set_aside(damage, effect, _remedies(owners) if owners else ())

    def discard(self, damage: DamagedFile) -> None:
        """Delete a file that is rebuilt without loss."""
        self._damaged.discard(damage)

    def missing(self, blob: Path) -> None:
        if owners := self.owners(f"sha256:{blob.name}"):
            self._damaged.report_missing(blob, _effect(owners), _remedies(owners))

    def is_set_aside(self, blob: Path) -> bool:
        return self._damaged.is_set_aside(blob)

    def end(self, blob: Path) -> None:
        """End the report about a blob that is whole again, or no longer needed."""
        self._damaged.repaired(blob)


def name_of(record: ImageRecord) -> str:
    """Return a name of an image, or else its short id."""
    names = (*record.tags, *record.digests)
    return familiar(names[0]) if names else record.id[7:19]


def listed(names: Sequence[str]) -> str:
    """Join the first few names, and count the others."""
    more = f" and {len(names) - _SHOWN} more" if len(names) > _SHOWN else ""
    return ", ".join(names[:_SHOWN]) + more


def _named_first(owners: Sequence[ImageRecord]) -> list[ImageRecord]:
    """Leave out the steps of builds, if an image with a name has the blob too."""
    return [record for record in owners if record.tags or record.digests] or list(owners)


def _effect(owners: Sequence[ImageRecord]) -> str:
    names = listed(sorted(map(name_of, _named_first(owners))))
    return (
        f"It is part of the image {names}, which this node cannot save, push or share, and may"
        " be unable to start. Running containers are not affected. The node keeps trying to get"
        " the file from other nodes and the image's registry."
    )


def _remedies(owners: Sequence[ImageRecord]) -> list[Remedy]:
    record = _named_first(owners)[0]
    name = shlex.quote(name_of(record))
    repair = Remedy(label="Load or build the image again on this node")
    if record.digests and record.origins.get(record.manifest) is Origin.REGISTRY:
        pinned = shlex.quote(familiar(record.digests[0]))
        repair = Remedy(label="Pull the image again", command=f"docker pull {pinned}")
    removal = Remedy(
        label="Delete the image from this node, if you no longer need it",
        command=f"docker rmi {name}",
    )
    return [repair, removal]
