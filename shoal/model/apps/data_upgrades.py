"""Upgrades of a PostgreSQL volume to another major version, and the copies that they leave."""

from shoal.model.formats.json_names import FullJSON
from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject


class MajorFiles(FullJSON, frozen=True, kw_only=True):
    """The files of one major version; `directory` is relative to their volume."""

    major: str
    directory: str = ""


class DataSwitch(FullJSON, frozen=True, kw_only=True):
    """Replaces a volume's `present` files with `wanted` ones of another major version.

    Attributes:
        service: the full name of the database's service.
        copy: the new volume that keeps the present files, as an outdated copy.
        source: the outdated copy that has the wanted files. Without one, they are made from a
            dump of the present files.
    """

    service: str
    volume: str
    node_id: NodeID
    hostname: str
    present: MajorFiles
    wanted: MajorFiles
    copy: str
    source: str = ""

    @property
    def moved_to(self) -> str:
        """What the mark of the outdated copy says in place of a node's name."""
        return f"PostgreSQL {self.wanted.major}"


class DataUpgrade(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A finished switch, keyed `<app>/<copy>`.

    Attributes:
        images: those of the service that are known to need the files in the copy.
    """

    table = "data-upgrade"
    switch: DataSwitch
    images: tuple[str, ...] = ()
