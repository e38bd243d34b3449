"""Upgrades of a PostgreSQL volume to another major version, and the copies that they leave."""

from collections.abc import Mapping
from datetime import datetime

from msgspec import Struct, field

from shoal.model.apps.backup_or_restore import KeptSnapshot
from shoal.model.formats.json_names import FullJSON
from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject

UPGRADE_COMMAND = "shoal deploy --upgrade-data"


class MajorFiles(FullJSON, frozen=True, kw_only=True):
    """The files of one major version; `directory` is relative to their volume."""

    major: str
    directory: str = ""


class DataSwitch(FullJSON, frozen=True, kw_only=True):
    """Replaces a volume's `present` files with `wanted` ones of another major version.

    Attributes:
        service: the full name of the database's service.
        image: the service's new image, without its digest.
        copy: the new volume that keeps the present files, as an outdated copy.
        source: the outdated copy that has the wanted files. Without one, they are made from a
            dump of the present files.
    """

    service: str
    image: str = ""
    volume: str
    node_id: NodeID
    hostname: str
    present: MajorFiles
    wanted: MajorFiles
    copy: str
    source: str = ""

    @property
    def name(self) -> str:
        """The volume's name in messages, as in `RestoredVolume`."""
        return self.volume

    @property
    def moved_to(self) -> str:
        """What the mark of the outdated copy says in place of a node's name."""
        return f"PostgreSQL {self.wanted.major}"


class KeptCopy(Struct, frozen=True, kw_only=True):
    """The outdated copy that a switch has made.

    Attributes:
        version: the app's version that last used these files.
        release: that version's, as in `History.release`.
        backup: the ID of the backup from before the switch, if any.
    """

    switch: DataSwitch
    at: datetime
    version: int
    release: Mapping[str, int]
    backup: str = ""


class DataUpgrades(KeyedObject, frozen=True, kw_only=True, gc=False):
    """An app's kept copies, and the `switches` of the `DataWork` with this `job`."""

    table = "data-upgrades"

    job: str = ""
    switches: tuple[DataSwitch, ...] = ()
    copies: tuple[KeptCopy, ...] = ()

    @property
    def app(self) -> str:
        return self.id.partition("/")[2]


class StopSnapshots(KeyedObject, frozen=True, kw_only=True, gc=False):
    """An app's other volumes as they were when upgrades had stopped it. Keyed by the app.

    Attributes:
        by_backup: by the ID of the backup before each upgrade, which is `KeptCopy.backup`.
    """

    table = "stop-snapshots"

    by_backup: Mapping[str, tuple[KeptSnapshot, ...]] = field(default_factory=dict)
