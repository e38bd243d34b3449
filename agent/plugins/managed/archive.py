"""Turns the archive of `docker plugin create` into a manifest, a configuration and a layer.

Nothing is extracted here: the image store unpacks the layer like any other. Blocking.
"""

import gzip
import posixpath
import tarfile
from pathlib import Path

import msgspec

from agent.images import manifest as documents
from agent.images.archive_reader import IncomingImage
from agent.images.image import RootFS
from agent.images.manifest import Descriptor, Manifest
from agent.images.on_disk.blobs import digest_of_file
from agent.plugins.managed.config import parse_config
from shoal.model.errors import InvalidArgument

_MAX_CONFIG_BYTES = 1 << 20


def read_plugin(name: str, archive: Path, work: Path) -> IncomingImage:
    """Convert a plugin's tar file to an image, gzipped so that a push keeps its digest."""
    file = work / "rootfs.tar.gz"
    try:
        with (
            tarfile.open(archive, "r:") as source,
            gzip.GzipFile(file, "wb", compresslevel=3, mtime=0) as compressed,
            tarfile.open(fileobj=compressed, mode="w") as target,
        ):
            config = parse_config(name, _config(source))
            _copy_rootfs(source, target)
    except (tarfile.TarError, ValueError) as error:
        raise InvalidArgument(
            f"plugin {name}: the body is not a tar archive: {error}"
        ) from error
    with file.open("rb") as content:
        digest, kind = digest_of_file(content), f"{documents.DOCKER_LAYER}.gzip"
    layer = Descriptor(digest=digest, size=file.stat().st_size, media_type=kind)
    # Like Docker, use the digest of the compressed layer here.
    encoded = msgspec.json.encode(
        msgspec.structs.replace(config, rootfs=RootFS(diff_ids=(digest,)))
    )
    pointer = Descriptor(
        digest=documents.digest_of(encoded),
        size=len(encoded),
        media_type=documents.PLUGIN_CONFIG,
    )
    manifest = documents.compose_manifest(pointer, (layer,))
    return IncomingImage(
        manifest_digest=documents.digest_of(manifest),
        manifest=msgspec.json.decode(manifest, type=Manifest),
        config=encoded,
        documents={documents.digest_of(manifest): manifest, pointer.digest: encoded},
        staged={digest: file},
    )


def _config(source: tarfile.TarFile) -> bytes:
    for member in source:
        if _clean(member.name) == "config.json" and member.isfile():
            if member.size > _MAX_CONFIG_BYTES:
                raise InvalidArgument("config.json is larger than 1 MiB")
            if (content := source.extractfile(member)) is not None:
                return content.read()
    raise InvalidArgument("config not found: a plugin's directory has config.json and rootfs/")


def _copy_rootfs(source: tarfile.TarFile, target: tarfile.TarFile) -> None:
    members = [member for member in source if _clean(member.name).partition("/")[0] == "rootfs"]
    if not members:
        raise InvalidArgument(
            "no rootfs found: a plugin's directory has config.json and rootfs/"
        )
    for member in members:
        if member.issparse():
            raise InvalidArgument(f"{member.name} is a sparse entry: pack it without --sparse")
        member.name = _clean(member.name).partition("/")[2] or "."
        if member.islnk():
            member.linkname = _clean(member.linkname).removeprefix("rootfs/")
        headers = member.pax_headers.items()
        member.pax_headers = {k: v for k, v in headers if k not in ("path", "linkpath")}
        target.addfile(member, source.extractfile(member) if member.isfile() else None)


def _clean(name: str) -> str:
    return posixpath.normpath(name).lstrip("/")
