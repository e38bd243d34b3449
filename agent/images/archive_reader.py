"""Reads `docker load` archives: old and new `docker save` formats, and OCI layouts.

An archive is split into documents and blob files in a staging directory. Its images are added
only after the store has verified every digest and unpacked every layer. File names in the
archive are never used as host paths. Blocking: the store calls it in a thread.
"""

import hashlib
import os
import posixpath
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import IO, Protocol

import msgspec

from agent.images import manifest as documents
from agent.images.image import USER, Origin
from agent.images.manifest import Descriptor, Index, Manifest, blob_path
from agent.images.platforms import Platform, fits
from agent.images.written_files import LayerFiles
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.image_reference import parse_reference

_CHUNK = 1 << 20
_MAX_MEMBERS = 100_000
_MAX_LINKS = 8
_MAX_NESTING = 4
_FULL_NAME = "io.containerd.image.name"
_SHORT_NAME = "org.opencontainers.image.ref.name"


class IncomingImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image that is not in the store yet.

    Attributes:
        documents: manifest, configuration and indexes, by digest.
        staged: blob files by verified digest. Layers of a base image are omitted, because the
            store has them.
        written: the files of layers that need no unpacking, by diff id.
        recipes: the recipes of layers that a build has written, by diff id.
        gzipped: the gzip blobs whose diff id this host has computed, by diff id.
        tags: full references with a tag.
        digests: full references with a digest.
        parent: id of the parent image, if known.
        is_step: it was created by a build step.
        is_cache: it is an intermediate build image, not a build's final result.
        owner: see `agent.images.on_disk.catalog.owner_after`.
    """

    manifest_digest: str
    manifest: Manifest
    config: bytes
    documents: Mapping[str, bytes]
    staged: Mapping[str, Path]
    written: Mapping[str, LayerFiles] = {}
    recipes: Mapping[str, str] = {}
    gzipped: Mapping[str, str] = {}
    indexes: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    digests: tuple[str, ...] = ()
    origin: Origin = Origin.LOCAL
    owner: str | None = USER
    parent: str = ""
    is_step: bool = False
    is_cache: bool = False


class LinkBlob(Protocol):
    """Hard-links a blob of the store to `target`, if the store has it, to save a copy."""

    def __call__(self, digest: str, target: Path) -> bool: ...


class _ManifestEntry(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    config: str
    layers: tuple[str, ...] | None = None
    repo_tags: tuple[str, ...] | None = None
    parent: str = ""


def read_archive(
    file: Path, staging: Path, link: LinkBlob, platform: Platform, only: Platform | None = None
) -> Iterator[IncomingImage]:
    """Yield the images of an archive, in its order.

    If an index has an image for several platforms, the one for `platform` is used. With `only`,
    images for other platforms are skipped.
    """
    try:
        with tarfile.open(file, "r:", errors="surrogateescape") as archive:
            for incoming in _ArchiveReader(archive, staging, link, only or platform).images():
                document = documents.parse_config(incoming.config)
                if only is None or fits(document.platform, only):
                    yield incoming
    except tarfile.TarError as error:
        raise InvalidArgument(f"the archive is not a valid tar file: {error}") from error


class _ArchiveReader:
    def __init__(
        self, archive: tarfile.TarFile, staging: Path, link: LinkBlob, platform: Platform
    ) -> None:
        self._archive = archive
        self._staging = staging
        self._link = link
        self._platform = platform
        self._members: dict[str, tarfile.TarInfo] = {}
        self._staged: dict[str, str] = {}  # path in the archive -> digest of its staged copy
        for member in archive:
            if len(self._members) >= _MAX_MEMBERS:
                raise InvalidArgument(f"the archive has more than {_MAX_MEMBERS} members")
            self._members[posixpath.normpath(member.name)] = member

    def images(self) -> Iterator[IncomingImage]:
        oci_images = self._oci_images() if "index.json" in self._members else []
        if "manifest.json" in self._members:
            yield from self._docker_images(oci_images)
        elif oci_images:
            yield from oci_images
        else:
            raise InvalidArgument(
                "the archive holds no images: it has neither manifest.json nor index.json"
            )

    def _docker_images(self, oci_images: list[IncomingImage]) -> Iterator[IncomingImage]:
        """Yield the images of `manifest.json`, reusing OCI manifests where present."""
        by_config = {incoming.manifest.config.digest: incoming for incoming in oci_images}
        try:
            entries = msgspec.json.decode(
                self._document("manifest.json"), type=tuple[_ManifestEntry, ...]
            )
        except msgspec.MsgspecError as error:
            raise InvalidArgument(f"the archive's manifest.json is invalid: {error}") from error
        for entry in entries:
            tags = tuple(parse_reference(tag).tagged().full for tag in entry.repo_tags or ())
            config = self._document(entry.config)
            incoming = by_config.get(documents.digest_of(config))
            if incoming is None:
                incoming = self._compose_image(config, entry.layers or ())
            yield msgspec.structs.replace(incoming, tags=tags, parent=entry.parent)

    def _compose_image(self, config: bytes, layers: tuple[str, ...]) -> IncomingImage:
        """Build a manifest for an image that has none in the archive."""
        diff_ids = documents.check_layers(documents.parse_config(config), len(layers))
        digest = documents.digest_of(config)
        pointers = [
            self._layer(path, diff_id) for path, diff_id in zip(layers, diff_ids, strict=True)
        ]
        pointer = Descriptor(
            digest=digest, size=len(config), media_type=documents.DOCKER_CONFIG
        )
        content = documents.compose_manifest(pointer, pointers)
        return self._incoming_image(content, config, {})

    def _layer(self, path: str, diff_id: str) -> Descriptor:
        """Return a layer's descriptor, without copying an already stored uncompressed layer."""
        member = self._resolve(path)
        head = self._open(member).read(6)
        kind = documents.DOCKER_LAYER + (".gzip" if head.startswith(b"\x1f\x8b") else "")
        digest = self._staged.get(path)
        if digest is None:
            plain = kind == documents.DOCKER_LAYER
            is_here = plain and self._link(diff_id, self._staging_path(diff_id))
            digest = diff_id if is_here else self._copy_to_staging(member)
            self._staged[path] = digest
        return Descriptor(digest=digest, size=member.size, media_type=kind)

    def _oci_images(self) -> list[IncomingImage]:
        found: list[IncomingImage] = []
        self._collect_images(self._document("index.json"), (), found, 0)
        return found

    def _collect_images(
        self,
        content: bytes,
        names: tuple[str, ...],
        found: list[IncomingImage],
        depth: int,
    ) -> None:
        """Add an index's images to `found`; from a nested index, only our platform's."""
        index = documents.parse_manifest(content)
        if not isinstance(index, Index) or depth > _MAX_NESTING:
            raise InvalidArgument(
                "the archive's index.json is not an index, or is nested too deeply"
            )
        entries = index.manifests
        if depth:
            try:
                entries = (documents.choose_manifest(index, self._platform),)
            except NotFound:
                if "manifest.json" in self._members:  # it also lists the images
                    return
                raise
        for entry in entries:
            if not self._has(entry.digest):
                continue  # an index may name platforms that were not saved
            own = names or _names_in_layout(entry)
            body = self._blob(entry)
            parsed = documents.parse_manifest(body)
            if isinstance(parsed, Index):
                self._collect_images(body, own, found, depth + 1)
            else:
                found.append(self._oci_image(body, parsed, own))

    def _oci_image(
        self, body: bytes, parsed: Manifest, names: tuple[str, ...]
    ) -> IncomingImage:
        config = self._blob(parsed.config)
        documents.check_layers(documents.parse_config(config), len(parsed.layers))
        staged = {}
        for layer in parsed.layers:
            if not self._link(layer.digest, self._staging_path(layer.digest)):
                path = blob_path(layer.digest)
                if path not in self._staged:
                    self._staged[path] = self._copy_to_staging(self._resolve(path))
                staged[layer.digest] = self._staging_path(self._staged[path])
                if self._staged[path] != layer.digest:
                    raise InvalidArgument(
                        f"wrong digest: the archive's blob {layer.digest} "
                        f"is {self._staged[path]}"
                    )
        incoming = self._incoming_image(body, config, staged)
        return msgspec.structs.replace(incoming, tags=names)

    def _incoming_image(
        self, body: bytes, config: bytes, staged: Mapping[str, Path]
    ) -> IncomingImage:
        parsed = documents.parse_manifest(body)
        if isinstance(parsed, Index):
            raise InvalidArgument("the archive has an index where a manifest is expected")
        own = {layer.digest: self._staging_path(layer.digest) for layer in parsed.layers}
        files = {digest: file for digest, file in own.items() if file.exists()}
        return IncomingImage(
            manifest_digest=documents.digest_of(body),
            manifest=parsed,
            config=config,
            documents={documents.digest_of(body): body, parsed.config.digest: config},
            staged={**files, **staged},
        )

    def _has(self, digest: str) -> bool:
        return blob_path(digest) in self._members

    def _blob(self, entry: Descriptor) -> bytes:
        content = self._document(blob_path(entry.digest))
        if documents.digest_of(content) != entry.digest:
            raise InvalidArgument(
                f"wrong digest: the archive's blob {entry.digest} "
                f"is {documents.digest_of(content)}"
            )
        return content

    def _document(self, path: str) -> bytes:
        member = self._resolve(path)
        if member.size > documents.DOCUMENT_LIMIT:
            raise InvalidArgument(
                f"{path} in the archive has {member.size} bytes, more than the"
                f" {documents.DOCUMENT_LIMIT} allowed for a document"
            )
        return self._open(member).read()

    def _resolve(self, path: str) -> tarfile.TarInfo:
        """Resolve a path to a regular file. Old archives use links for repeated layers."""
        for _ in range(_MAX_LINKS):
            member = self._members.get(posixpath.normpath(path))
            if member is None:
                raise InvalidArgument(f"the archive refers to {path}, but does not contain it")
            if member.isreg():
                return member
            if not (member.issym() or member.islnk()):
                break
            base = posixpath.dirname(member.name) if member.issym() else ""
            path = posixpath.join(base, member.linkname)
        raise InvalidArgument(f"{path} in the archive is not a regular file")

    def _open(self, member: tarfile.TarInfo) -> IO[bytes]:
        content = self._archive.extractfile(member)
        if content is None:
            raise InvalidArgument(f"{member.name} in the archive has no content")
        return content

    def _copy_to_staging(self, member: tarfile.TarInfo) -> str:
        """Copy a file into the staging directory under its digest, and return the digest."""
        state = hashlib.sha256()
        work = self._staging / "incoming"
        content = self._open(member)
        with work.open("wb") as target:
            while chunk := content.read(_CHUNK):
                state.update(chunk)
                target.write(chunk)
            target.flush()
            os.fsync(target.fileno())
        digest = "sha256:" + state.hexdigest()
        work.rename(self._staging_path(digest))
        return digest

    def _staging_path(self, digest: str) -> Path:
        return self._staging / digest.removeprefix("sha256:")


def _names_in_layout(entry: Descriptor) -> tuple[str, ...]:
    """Return an image's name in an OCI layout. A tag without a repository is ignored."""
    annotations = entry.annotations or {}
    name = annotations.get(_FULL_NAME) or annotations.get(_SHORT_NAME, "")
    if not (":" in name or "/" in name):
        return ()
    reference = parse_reference(name).tagged()
    return (reference.full,) if reference.tag is not None else ()
