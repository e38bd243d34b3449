"""The catalog: which images the store has, and their names. Pure.

A `Catalog` is immutable: a change returns a new one, and the store uses it after writing it to
disk. It holds full references (`docker.io/library/x:latest`); users see familiar ones (`x`).
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping

import msgspec

from agent.images.image import USER, Origin
from agent.images.manifest import check_sha256
from shoal.model.errors import Internal, InvalidArgument, NotFound
from shoal.model.formats.image_reference import (
    Reference,
    digest_in,
    parse_reference,
    without_digest,
)
from shoal.model.stored_causes import Why

FORMAT = 1
_MIN_PREFIX_LENGTH = 4


class ImageRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One image.

    Attributes:
        id: digest of the configuration.
        manifest: digest of the manifest.
        earlier_manifests: previous manifests, in another compression or format. They are kept
            with their layers, because a service may reference one.
        indexes: digests of the indexes that it was pulled through.
        tags: full references with a tag.
        digests: full references with a digest.
        origins: the origin of each tag and manifest.
        guessed_tags: tags whose origin was inferred.
        parent: id of the parent image, if it was built locally.
        stages: ids of the images of other build stages that it used.
        built_at: when a local build step last produced it, RFC 3339.
        is_cache: it is an intermediate build image, not the requested result.
        by_deployer: a deployer supplied it, so admins' builds do not use it as cache.
        by_app: the apps to which that deployer was limited, separated by commas.
        doomed: it was force-removed while a container used it. It is hidden, and deleted once
            no container uses it.
        is_recovered: it was found in the blobs after its record was lost, and has not been
            named or added since. Automatic cleanup keeps it.
        owner: the ID of the cluster that pulled it for an app, and deletes it when nothing
            needs it. It is `USER` once a user has pulled, loaded, built, tagged or pushed it.
    """

    id: str
    manifest: str
    earlier_manifests: tuple[str, ...] = ()
    indexes: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    digests: tuple[str, ...] = ()
    origins: dict[str, Origin] = {}
    # COMPAT(stored 0.1): 0.1 recorded no origins.
    guessed_tags: tuple[str, ...] = ()
    parent: str = ""
    stages: tuple[str, ...] = ()
    tagged_at: str = ""
    built_at: str = ""
    is_cache: bool = False
    by_deployer: bool = False
    by_app: str = ""
    doomed: bool = False
    is_recovered: bool = False
    # COMPAT(stored 0.5): The default applies after a version before 0.6 has written the
    # catalog.
    owner: str = USER

    @property
    def manifests(self) -> tuple[str, ...]:
        return (self.manifest, *self.earlier_manifests)

    @property
    def built_from(self) -> tuple[str, ...]:
        """The ids of its parent and its stages, each once."""
        return self.stages if self.parent in ("", *self.stages) else (self.parent, *self.stages)


class _Version(msgspec.Struct, frozen=True, kw_only=True):
    format: int


class _File(_Version, frozen=True, kw_only=True):
    images: tuple[ImageRecord, ...]


class Catalog:
    """An immutable set of image records, keyed by image id."""

    def __init__(self, records: Mapping[str, ImageRecord]) -> None:
        self.records = records

    def with_record(self, record: ImageRecord) -> Catalog:
        """Return a copy with `record` added, taking its names from any other images."""
        taken = {*record.tags, *record.digests}
        others = {
            other.id: without_names(other, taken)
            for other in self.records.values()
            if other.id != record.id
        }
        return Catalog({**others, record.id: record})

    def without(self, *image_ids: str) -> Catalog:
        records = dict(self.records)
        for image_id in image_ids:
            records.pop(image_id, None)
        return Catalog(records)

    def visible(self) -> Iterable[ImageRecord]:
        return (record for record in self.records.values() if not record.doomed)

    def has_children(self, image_id: str) -> bool:
        """Whether this image is the parent or a build stage of another image."""
        return any(image_id in record.built_from for record in self.records.values())

    def with_stages(self, image_id: str, stages: Iterable[str]) -> Catalog:
        """Return the catalog with an image's build stages recorded."""
        record = self.records.get(image_id)
        if record is None:
            return self
        known = [stage for stage in stages if stage in self.records]
        found = {stage for stage in known if not self._depends_on(stage, image_id)}
        if found <= set(record.stages):
            return self
        changed = msgspec.structs.replace(
            record, stages=tuple(sorted({*record.stages, *found}))
        )
        return self.with_record(changed)

    def _depends_on(self, image_id: str, other: str) -> bool:
        """Whether `other` is a direct or indirect parent or build stage of an image."""
        waiting, seen = [image_id], set[str]()
        while waiting:
            record = self.records.get(waiting.pop())
            if record is None or record.id in seen:
                continue
            if record.id == other:
                return True
            seen.add(record.id)
            waiting += record.built_from
        return False

    def unneeded_origins(
        self, record: ImageRecord, is_used: Callable[[str], object]
    ) -> list[ImageRecord]:
        """Return the unnamed parents and stages that only this image needs, children first."""
        children = Counter(
            origin for each in self.records.values() for origin in each.built_from
        )
        found, waiting = list[ImageRecord](), [record]
        while waiting:
            found.append(waiting.pop())
            children.subtract(found[-1].built_from)
            orphans = [
                self.records.get(key) for key in found[-1].built_from if not children[key]
            ]
            waiting += [r for r in orphans if r and not (r.tags or r.digests or is_used(r.id))]
        return found[1:]

    def find_by_name(self, full: str) -> ImageRecord | None:
        """Return the image with this full reference."""
        for record in self.visible():
            if full in record.tags or full in record.digests:
                return record
        return None

    def find(self, text: str) -> tuple[ImageRecord, Reference | None]:
        """Find an image by name, id or id prefix; also return the name, if used.

        A manifest digest also works as an id, because clients write it to image id files.
        """
        bare = text.removeprefix("sha256:")
        if len(bare) == 64 and f"sha256:{bare}" in self.records:
            record = self.records[f"sha256:{bare}"]
            if not record.doomed:
                return record, None
        if len(bare) == 64 and _is_hex(bare):
            for record in self.visible():
                if _has_manifest(record, f"sha256:{bare}"):
                    return record, None
            raise NotFound(Why.NO_IMAGE(text).text)
        reference = parse_reference(text).tagged() if bare == text else None
        named = self._find_by_reference(reference) if reference is not None else None
        if named is not None:
            return named, reference
        if _is_hex(bare) and len(bare) >= _MIN_PREFIX_LENGTH:
            found = [
                candidate
                for candidate in self.visible()
                if candidate.id.startswith(f"sha256:{bare}")
            ]
            if len(found) == 1:
                return found[0], None
            if found:
                raise NotFound(Why.NO_IMAGE(f"{text} (ambiguous id prefix)").text)
        raise NotFound(Why.NO_IMAGE(reference.familiar if reference else text).text)

    def _find_by_reference(self, reference: Reference) -> ImageRecord | None:
        # if both a tag and a digest are given, the digest wins
        if reference.digest is not None:
            named = self.find_by_name(f"{reference.name}@{reference.digest}")
            return named or self._find_by_digest(reference.digest)
        return self.find_by_name(reference.full)

    def _find_by_digest(self, digest: str) -> ImageRecord | None:
        """Find an image by manifest or index digest; local builds have no digest reference."""
        for record in self.visible():
            if digest in record.manifests or digest in record.indexes:
                return record
        return None


def without_names(record: ImageRecord, taken: set[str]) -> ImageRecord:
    """Return the record without these full references."""
    if taken.isdisjoint(record.tags) and taken.isdisjoint(record.digests):
        return record
    return msgspec.structs.replace(
        record,
        tags=tuple(tag for tag in record.tags if tag not in taken),
        digests=tuple(digest for digest in record.digests if digest not in taken),
        origins={key: origin for key, origin in record.origins.items() if key not in taken},
    )


def with_origin(
    record: ImageRecord, origin: Origin, tags: Collection[str], manifests: Iterable[str]
) -> ImageRecord:
    """Return the record with `tags` added, and `origin` set on them and `manifests`.

    A manifest stays local while the image has a tag that is in no registry: a service using
    that tag could not pull it.
    """
    origins = record.origins | dict.fromkeys(tags, origin)
    every_tag = tuple(sorted({*record.tags, *tags}))
    has_own_tag = any(origins.get(tag) is not Origin.REGISTRY for tag in every_tag)
    of_manifests = Origin.LOCAL if origin is Origin.REGISTRY and has_own_tag else origin
    origins |= {digest: of_manifests for digest in manifests if digest in record.manifests}
    guessed = tuple(tag for tag in record.guessed_tags if tag not in tags)
    return msgspec.structs.replace(
        record, tags=every_tag, origins=origins, guessed_tags=guessed, is_recovered=False
    )


def owner_after(former: ImageRecord | None, owner: str | None) -> str:
    """Return an image's owner after `owner` has added or named it; None claims nothing.

    A user can take an image from the cluster, but the cluster owns only what was not here.
    """
    if former is None:
        return owner or USER
    return USER if owner == USER else former.owner


def with_inferred_origins(record: ImageRecord) -> ImageRecord:
    """Infer origins for a record from its digest references."""
    # COMPAT(stored 0.1): The records of 0.1 have no origins.
    if record.origins:
        return record
    repositories = {without_digest(name) for name in record.digests}
    published = {digest_in(name) for name in record.digests}
    if published.intersection(record.indexes) and not record.earlier_manifests:
        published.add(record.manifest)
    published.update(tag for tag in record.tags if tag.rpartition(":")[0] in repositories)
    origins = {
        name: Origin.REGISTRY if name in published else Origin.LOCAL
        for name in (*record.tags, *record.manifests)
    }
    if any(tag not in published for tag in record.tags):
        origins[record.manifest] = Origin.LOCAL
    return msgspec.structs.replace(record, origins=origins, guessed_tags=record.tags)


def _has_manifest(record: ImageRecord, digest: str) -> bool:
    """Whether an image has this manifest, locally or in a registry."""
    return digest in record.manifests or any(
        name.endswith(f"@{digest}") for name in record.digests
    )


def encode_catalog(catalog: Catalog) -> bytes:
    """Return the catalog's file content, indented for readability."""
    images = tuple(sorted(catalog.records.values(), key=lambda record: record.id))
    content = msgspec.json.encode(_File(format=FORMAT, images=images))
    return msgspec.json.format(content, indent=1) + b"\n"


def decode_catalog(content: bytes) -> tuple[int, Catalog]:
    """Return a catalog file's format and images; raise ValueError or ClusterError if damaged.

    The images of a newer format are not read: see `check_format`.
    """
    if (version := msgspec.json.decode(content, type=_Version).format) > FORMAT:
        return version, Catalog({})
    images = msgspec.json.decode(content, type=_File).images
    for record in images:
        for digest in (record.id, *record.manifests, *record.indexes):
            check_sha256(digest)
        for name in (*record.tags, *record.digests):
            parse_reference(name)
    return FORMAT, Catalog({record.id: record for record in images})


def check_format(version: int) -> None:
    """Raise Internal for the catalog of a later version, which must not be rebuilt."""
    if version != FORMAT:
        raise Internal(f"the image store has format {version}, this agent supports {FORMAT}")


def new_tag(text: str) -> Reference:
    """Parse a new tag; raise InvalidArgument if it is invalid or digest-like."""
    reference = parse_reference(text)
    if reference.digest is not None:
        raise InvalidArgument("refusing to create a tag with a digest reference")
    if reference.familiar_name == "sha256":
        raise InvalidArgument(
            "refusing to create an ambiguous tag using digest algorithm as name"
        )
    return reference.tagged()


def familiar(full: str) -> str:
    """Return the short form of a full reference, as users write it."""
    return parse_reference(full).familiar


def _is_hex(text: str) -> bool:
    return bool(text) and all(digit in "0123456789abcdef" for digit in text)
