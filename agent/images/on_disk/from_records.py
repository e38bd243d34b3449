"""Converts the store's records and documents to `Image` and history rows. Pure."""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from agent.images.archive_reader import IncomingImage
from agent.images.image import HistoryRow, Image, ImageConfig, ImageDocument, Origin, next_step
from agent.images.on_disk.catalog import (
    Catalog,
    ImageRecord,
    familiar,
    owner_after,
    with_origin,
)
from shoal.model.formats.image_reference import digest_in


class LoadResult(msgspec.Struct, frozen=True, kw_only=True):
    """One result of `docker load`: the line that it prints, and the image."""

    line: str
    image: Image


def make_image(record: ImageRecord, document: ImageDocument, sizes: Sequence[int]) -> Image:
    """Return the image of a record, without its names (see `with_names`)."""
    return Image(
        id=record.id,
        manifest_digest=record.manifest,
        config=document.config or ImageConfig(),
        architecture=document.architecture,
        os=document.os or "linux",
        variant=document.variant or "",
        created=document.created,
        author=document.author or "",
        comment=document.comment or "",
        container=document.committed[0],
        container_config=document.committed[1],
        layers=document.rootfs.diff_ids or (),
        layer_sizes=tuple(sizes),
        history=document.history or (),
        size=sum(sizes),
        is_plugin=document.interface is not None,
    )


def damaged_image(record: ImageRecord) -> Image:
    """Return the image of a record whose configuration is lost."""
    return msgspec.structs.replace(make_image(record, ImageDocument(), ()), is_damaged=True)


def images_of(
    catalog: Catalog, known: Mapping[str, Image], read: Callable[[ImageRecord], Image]
) -> dict[str, Image]:
    """Return the images of all records. Known images only get their names updated."""
    images: dict[str, Image] = {}
    for record in sorted(catalog.records.values(), key=lambda each: each.built_at):
        image = known.get(record.id)
        if image is None or image.is_damaged or image.manifest_digest != record.manifest:
            image = read(record)
            if record.parent in images:
                image = _sharing_memory(image, images[record.parent])
        images[record.id] = with_names(image, record)
    return images


def _sharing_memory(image: Image, parent: Image) -> Image:
    """Return the image, reusing its parent's objects for equal history and settings.

    Otherwise a build's memory use would be quadratic in its number of steps.
    """
    count = len(parent.history)
    history = image.history
    if history[:count] == parent.history:
        history = (*parent.history, *history[count:])
    inherited = msgspec.structs.asdict(parent.config).items()
    same = {name: value for name, value in inherited if value == getattr(image.config, name)}
    config = msgspec.structs.replace(image.config, **same)
    return msgspec.structs.replace(image, history=history, config=config)


def with_names(image: Image, record: ImageRecord) -> Image:
    """Return the image with the names and the parent of its record."""
    return msgspec.structs.replace(
        image,
        repo_tags=tuple(sorted(familiar(tag) for tag in record.tags)),
        is_origin_guessed=not set(record.guessed_tags).isdisjoint(record.tags),
        repo_digests=tuple(sorted(familiar(digest) for digest in record.digests)),
        unpublished_manifests=tuple(
            digest
            for digest in record.manifests
            if record.origins.get(digest) is not Origin.REGISTRY
        ),
        indexes=record.indexes,
        owner=record.owner,
        origins=record.origins,
        tagged_at=record.tagged_at,
        built_at=record.built_at,
        parent=record.parent,
        stages=record.stages,
        by_deployer=record.by_deployer,
        by_app=record.by_app,
        is_recovered=record.is_recovered,
        is_cache=record.is_cache and not record.tagged_at,
    )


def history_rows(images: Sequence[Image]) -> tuple[HistoryRow, ...]:
    """Return the build steps of the first image, newest first.

    The other images are its parent, the parent's parent and so on. As in Docker, each step
    shows the id and the names of its image, if that is known.
    """
    image = images[0]
    sizes = iter(image.layer_sizes)
    rows = [
        HistoryRow(
            id="<missing>",
            created=entry.created,
            created_by=entry.created_by or "",
            tags=(),
            size=0 if entry.empty_layer else next(sizes, 0),
            comment=entry.comment or "",
        )
        for entry in image.history
    ]
    for ancestor in images:
        if 0 <= (last := len(ancestor.history) - 1) < len(rows):
            rows[last] = msgspec.structs.replace(
                rows[last], id=ancestor.id, tags=ancestor.repo_tags
            )
    return tuple(reversed(rows))


def merge_record(former: ImageRecord | None, incoming: IncomingImage, now: str) -> ImageRecord:
    """Return the record for an added image, merged with any existing record.

    New names are added to the existing ones; the image's tags point to the new manifest.
    """
    base = former or ImageRecord(id=incoming.manifest.config.digest, manifest="")
    merged = ImageRecord(
        id=base.id,
        manifest=incoming.manifest_digest,
        earlier_manifests=tuple(sorted(set(base.manifests) - {"", incoming.manifest_digest})),
        indexes=tuple(sorted({*base.indexes, *incoming.indexes})),
        tags=base.tags,
        origins=base.origins,
        guessed_tags=base.guessed_tags,
        digests=tuple(sorted({*base.digests, *incoming.digests})),
        parent=incoming.parent or base.parent,
        stages=base.stages,
        by_deployer=base.by_deployer and not base.is_recovered,
        by_app=base.by_app,
        owner=owner_after(former, incoming.owner),
        built_at=now if incoming.is_step else base.built_at,
        is_cache=incoming.is_cache and (former is None or former.is_cache),
        tagged_at=now if set(incoming.tags) - set(base.tags) else base.tagged_at,
    )
    return with_origin(merged, incoming.origin, incoming.tags, (incoming.manifest_digest,))


def with_registry_names(
    record: ImageRecord, tags: Sequence[str], digests: Sequence[str], now: str
) -> ImageRecord:
    """Return the record with the names under which the image was pulled or pushed."""
    manifests = [digest_in(name) for name in digests]
    return msgspec.structs.replace(
        with_origin(record, Origin.REGISTRY, tags, manifests),
        digests=tuple(sorted({*record.digests, *digests})),
        doomed=False,
        tagged_at=record.tagged_at if set(tags) <= set(record.tags) else now,
    )


def is_next_step(image: Image, parent: Image) -> bool:
    """Whether the image's history is the parent's plus exactly one step."""
    step = next_step(image.history, len(parent.history))
    return bool(step) and image.history == (*parent.history, *step)


def load_results(
    image: Image, former_owners: Mapping[str, ImageRecord | None]
) -> list[LoadResult]:
    """Return the `docker load` output; `former_owners` maps tags to their old images."""
    renamed = [
        f"The image {familiar(tag)} already exists, renaming the old one with ID"
        f" {former.id} to empty string"
        for tag, former in former_owners.items()
        if former is not None and former.id != image.id
    ]
    loaded = [f"Loaded image: {familiar(tag)}" for tag in former_owners]
    lines = [*renamed, *(loaded or [f"Loaded image ID: {image.id}"])]
    return [LoadResult(line=line, image=image) for line in lines]


def with_parents(
    catalog: Catalog, images: Mapping[str, Image], parents: Mapping[str, str]
) -> Catalog:
    """Return the catalog with the parents that an archive names, if they are plausible."""
    for image_id, parent in parents.items():
        image, base = images.get(image_id), images.get(parent)
        if image is not None and base is not None and is_next_step(image, base):
            record = msgspec.structs.replace(catalog.records[image_id], parent=parent)
            catalog = catalog.with_record(record)
    return catalog
