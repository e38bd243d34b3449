"""Compares the server that a plan would start with the one before, and with the files. Pure."""

from collections.abc import Mapping

from msgspec import Struct

from manager.apps.plan.databases.findings import Mismatch, Place
from manager.apps.plan.databases.sites import Site
from manager.state.database_servers import HOME, OLD_PGDATA, Product, Server

Versions = Mapping[Place, str]
"""The major versions of PostgreSQL's data directories."""


class Comparison(Struct, frozen=True):
    """The servers of one site, before and after a plan."""

    service: str
    site: Site
    old: Server | None
    new: Server

    @property
    def place(self) -> Place | None:
        return self.site.new.place_of(self.new)

    @property
    def earlier_place(self) -> Place | None:
        """The old server's directory, unless the plan replaces its volume on purpose."""
        before, after, place = self.site.old, self.site.new, self.place
        if before is None or self.old is None:
            return None
        target, mount = before.mount_of(self.old)
        if mount is None:
            return None
        is_untouched = before.mounts.get(target) == after.mounts.get(target)
        is_used = mount.source in ({place.source} if place else after.sources)
        return before.place_of(self.old) if is_untouched or is_used else None

    @property
    def predecessor(self) -> Server | None:
        """The old server, if the new one gets its files."""
        return self.old if self.old and self._keeps_data(self.old) else None

    @property
    def data_places(self) -> list[Place]:
        """Where the files are; all mounts if the server's usual directory is in none."""
        layout, known = self.site.new, self.earlier_place or self.place
        places = (known,) if known else (*layout.mounts.values(), *layout.adopted.values())
        return [place for place in places if place]

    @property
    def has_other_image(self) -> bool:
        before = self.site.old
        return before is not None and before.container.image != self.site.new.container.image

    @property
    def has_moved(self) -> bool:
        return self.earlier_place not in (None, self.place)

    @property
    def _nearby(self) -> list[Place]:
        """The mounts in which files are meant for this server."""
        layout = self.site.new
        mounts = layout.mount_of(self.new)[1], *map(layout.mounts.get, (OLD_PGDATA, HOME))
        return [place for place in mounts if place]

    @property
    def places_to_read(self) -> list[Place]:
        places = self.place, self.earlier_place, *self._nearby
        return list(dict.fromkeys(filter(None, places)))

    def mismatch(self, versions: Versions) -> Mismatch | None:
        """Return the files that the new PostgreSQL would not open, if there are any."""
        new, files = self.new, self._files(versions)
        if files is None or (files == self.place and versions[files] == new.version):
            return None
        # pgautoupgrade also moves the files at the top of a volume to the directory of 18.
        is_found = files in (self.place, self.site.new.mounts.get(HOME))
        if new.upgrades and is_found and not new.is_older_than(versions[files]):
            return None
        return Mismatch(
            service=self.service,
            node_id=self.site.node.id,
            files=files,
            files_major=versions[files],
            image_major=new.version,
            pgdata=new.directory,
            new_place=self.place,
            is_started=new.is_started,
        )

    def files_major(self, versions: Versions) -> str:
        """Return the version of PostgreSQL's files, or that of their last server, or ""."""
        if files := self._files(versions):
            return versions[files]
        return self.predecessor.version if self.predecessor else ""

    def _files(self, versions: Versions) -> Place | None:
        place = self.place
        for known in (place, self.earlier_place):
            if known in versions:
                return known
        before = self.site.old
        is_same = self.old == self.new and not self.has_other_image
        if before and is_same and before.place_of(self.new) == place:
            return None  # the image may reach its files by a link, as the first ones of 18 did
        # Services that choose their directories may share a volume, side by side.
        meant = (
            files
            for files in versions
            if any(mount.contains(files) for mount in self._nearby)
            if not (self.new.is_chosen and place)
            or place.contains(files)
            or files.contains(place)
        )
        return max(meant, key=lambda files: (float(versions[files]), files), default=None)

    def doubt_about(self, mismatch: Mismatch) -> str:
        """Say why a mismatch may be harmless; "" if it is certain."""
        if self.new.upgrades:
            return "the image converts some files by itself"
        if self.new.may_redirect and mismatch.files != mismatch.new_place:
            return "its settings may name another data directory"
        return self.new.doubt

    def apparent_change(self) -> str:
        """Describe a change of the version that the service's data may not survive; or ""."""
        old, new = self.predecessor, self.new
        if old is None or not (old.version and new.version):
            return ""
        if old.product is not new.product:
            is_risky = {old.product, new.product} == {Product.MYSQL, Product.MARIADB}
        elif new.product is Product.POSTGRES and not new.upgrades:
            is_risky = old.version != new.version
        else:
            is_risky = new.is_older_than(old.version)
        change = f"from {old.product} {old.version} to {new.product} {new.version}"
        return change if is_risky else ""

    def _keeps_data(self, old: Server) -> bool:
        before, after, earlier = self.site.old, self.site.new, self.earlier_place
        if before is None:
            return False
        if not self.new.is_started:  # a client inherits its image's empty VOLUME too
            return earlier is not None and earlier.source in after.sources
        place = before.place_of(old)
        # The command or a file of settings may have moved the data to any other mount.
        is_elsewhere = place is None or place.source not in before.sources
        is_kept = bool(before.sources & after.sources or (place is None and after.adopted))
        return earlier is not None or (is_elsewhere and is_kept)
