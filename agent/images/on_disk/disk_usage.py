"""Divides the bytes of the image store among images and the build cache. Pure.

An image takes its unpacked layers and its blobs, and also holds the build steps and stages
that are deleted with it. As in Docker, file sizes are not rounded up to blocks.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence

from agent.images.image import Image


class DiskUsage:
    """The store at one moment.

    Args:
        parts: the digests of each image's blobs and layers, by its id.
        sizes: the bytes under each digest.
    """

    def __init__(
        self, images: Iterable[Image], parts: Mapping[str, set[str]], sizes: Mapping[str, int]
    ) -> None:
        self._images = {image.id: image for image in images}
        self._parts = parts
        self._sizes = sizes

    def of_images(self) -> int:
        """Return the bytes of everything but the `unneeded_steps`."""
        return self._bytes(self._parts_of(self._needed()))

    def unneeded_steps(self) -> dict[str, int]:
        """Return the steps that no image depends on, with the bytes that only they take.

        A part of several steps counts for the one that is deleted last, so the sizes add up.
        """
        needed = self._needed()
        counted, found = self._parts_of(needed), {}
        steps = [image for image in self._images.values() if image.id not in needed]
        for step in sorted(steps, key=lambda each: (len(each.history), each.built_at)):
            found[step.id] = self._bytes(self._parts[step.id] - counted)
            counted |= self._parts[step.id]
        newest_first = sorted(steps, key=lambda each: each.created or "", reverse=True)
        return {step.id: found[step.id] for step in newest_first}

    def rows(self, listed: Sequence[Image]) -> dict[str, tuple[int, int]]:
        """Return the bytes that each image holds, and how many of them are shared."""
        held = {image.id: self._parts_of(self.with_origins([image.id])) for image in listed}
        uses = Counter(part for parts in held.values() for part in parts)
        return {
            image_id: (self._bytes(parts), self._bytes(p for p in parts if uses[p] > 1))
            for image_id, parts in held.items()
        }

    def listed(self) -> list[str]:
        """Return the IDs of the images that are more than steps of a build."""
        return [
            image.id for image in self._images.values() if not image.is_cache or image.names
        ]

    def held(self, image_ids: Sequence[str]) -> dict[tuple[int, ...], int]:
        """Return the bytes that each group of images holds, by their places in `image_ids`."""
        holders = defaultdict[str, list[int]](list)
        for place, image_id in enumerate(image_ids):
            for part in self._parts_of(self.with_origins([image_id])):
                holders[part].append(place)
        sizes = Counter[tuple[int, ...]]()
        for part, places in holders.items():
            sizes[tuple(places)] += self._sizes[part]
        return sizes

    def without(self, kept: Iterable[str]) -> int:
        """Return the bytes that deleting all other images and steps would free."""
        return self._bytes(self._sizes.keys() - self._parts_of(kept))

    def freed(self, deleted: Collection[str], later: DiskUsage) -> int:
        """Return the bytes of these images that are gone at a later moment."""
        gone = self._parts_of(self._images.keys() & deleted)
        return self._bytes(gone - later._sizes.keys())

    def _needed(self) -> set[str]:
        return self.with_origins(self.listed())

    def with_origins(self, image_ids: Sequence[str]) -> set[str]:
        """Return these images, and the parents and stages that they were built from."""
        found, waiting = set[str](), list(image_ids)
        while waiting:
            if (image := self._images.get(waiting.pop())) and image.id not in found:
                found.add(image.id)
                waiting += (image.parent, *image.stages)
        return found

    def _parts_of(self, image_ids: Iterable[str]) -> set[str]:
        return set[str]().union(*(self._parts[image_id] for image_id in image_ids))

    def _bytes(self, parts: Iterable[str]) -> int:
        return sum(self._sizes[part] for part in parts)
