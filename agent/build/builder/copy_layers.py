"""Carries out an ADD or COPY: writes its layers, except those that the store has already.

A layer's recipe is the digest of all that decides its archive. It is known before any file is
read, and does not depend on the instruction or on the image below.
"""

import asyncio
import hashlib
import marshal
import os
from collections.abc import Sequence
from contextlib import ExitStack
from operator import attrgetter
from pathlib import Path

from agent.build.builder import copy_program, layer_split
from agent.build.builder.copy_plan import Copy, Member, plan_copy
from agent.engine.files import chroot
from agent.images.image import Image
from agent.images.image_maker import Draft, ImageMaker
from agent.images.layer_archives import NewLayer
from agent.images.store import ImageStore
from agent.images.written_files import USUAL_PATH_LENGTH, LayerFiles
from agent.runtime.oci.rootfs import open_inside
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.linux import libc
from shoal.model.errors import ResourceExhausted

_PROGRAM = Path(copy_program.__file__)
_FOR_PROGRAM = attrgetter(*copy_program.Member._fields)
_FOR_RECIPE = attrgetter(
    "path", "mode", "uid", "gid", "modified", "size", "content", "link", "attributes"
)
_FORMAT = 1
"""Increment it when the same members produce a different layer."""
_WITHOUT_REFERENCES = 2
"""The version of `marshal` in which equal values have equal bytes."""

_Job = tuple[str, str, Sequence[Member]]


class _Outcome(chroot.Outcome):
    digests: tuple[tuple[str, str], ...] = ()


class CopyLayers:
    """Makes the images of one stage's ADD and COPY steps.

    Args:
        steps: how many instructions of the Dockerfile can add a layer.
        reuses: False with `--no-cache`.
    """

    def __init__(
        self, images: ImageStore, maker: ImageMaker, clock: Clock, steps: int, *, reuses: bool
    ) -> None:
        self._images = images
        self._maker = maker
        self._clock = clock
        self._steps = steps
        self._reuses = reuses

    def max_layers(self, parent: Image | None) -> int:
        """Return how many layers a step may add to an image."""
        has_room = layer_split.has_room(len(parent.layers) if parent else 0, self._steps)
        return layer_split.MAX_LAYERS if has_room else 1

    async def make(
        self, parent: Image | None, draft: Draft, root: Path, copy: Copy, latest: int | None
    ) -> Image:
        """Return the image with the files copied. `root` has the files that they land on."""
        now, splits = int(self._clock.now().timestamp()), self.max_layers(parent) > 1

        def plan() -> dict[str, Sequence[Member]]:
            members = plan_copy(root, copy, now, latest)
            limit = self._images.max_archive_bytes
            if sum(member.size for member in members if not member.link) > limit:
                raise ResourceExhausted(f"the copied files are larger than {limit} bytes")
            layers = layer_split.split(members) if splits else [members]
            return {_recipe(layer): layer for layer in layers if layer}

        planned = await uninterrupted(asyncio.to_thread(plan))
        async with (
            self._images.layers_of_recipes(planned if self._reuses else ()) as stored,
            self._images.temporary_directory() as work,
        ):
            layers = {
                key: NewLayer(diff_id=diff_id, blob=blob)
                for key, (diff_id, blob) in stored.items()
            }
            missing = {key: members for key, members in planned.items() if key not in layers}
            if missing:
                layers |= await _write_layers(work, copy, missing)
            return await self._maker.make_from(draft, [layers[key] for key in planned])


async def copy_files(root: Path, copy: Copy, now: int = 0) -> None:
    """Copy files into a directory tree; `now` is as in `plan_copy`."""
    members = await uninterrupted(asyncio.to_thread(plan_copy, root, copy, now))
    await _run(root, copy, [(".", "", members)])


def _recipe(members: Sequence[Member]) -> str:
    described = (_FORMAT, list(map(_FOR_RECIPE, members)))
    return hashlib.sha256(marshal.dumps(described, _WITHOUT_REFERENCES)).hexdigest()


async def _write_layers(
    work: Path, copy: Copy, layers: dict[str, Sequence[Member]]
) -> dict[str, NewLayer]:
    """Write the archive and the files of each layer, which are named by their recipes."""
    files = await asyncio.to_thread(
        lambda: {key: _files_of(work / key, members) for key, members in layers.items()}
    )
    jobs = [(key if files[key] else "", f"{key}.tgz", layers[key]) for key in layers]
    return {
        key: NewLayer(
            diff_id=diff_id,
            blob=blob,
            archive=work / f"{key}.tgz",
            files=files[key],
            recipe=key,
        )
        for key, (diff_id, blob) in zip(layers, await _run(work, copy, jobs), strict=True)
    }


def _files_of(directory: Path, members: Sequence[Member]) -> LayerFiles | None:
    """Describe a layer's files. None: they are unusual, and left to the store's unpacker."""
    if any(len(m.path) >= USUAL_PATH_LENGTH or layer_split.is_whiteout(m) for m in members):
        return None
    size = sum(member.size for member in members if not member.link)
    return LayerFiles(directory=directory, size=size, members=len(members))


async def _run(root: Path, copy: Copy, jobs: Sequence[_Job]) -> tuple[tuple[str, str], ...]:
    """Run `copy_program`, and return the diff id and the digest of each job's archive."""
    with ExitStack() as stack:
        order = stack.enter_context(os.fdopen(libc.memfd_create("order"), "w+b"))
        items: dict[int, int] = {}

        def prepare() -> None:
            for number in {m.item for *_, members in jobs for m in members if m.size}:
                item, flags = copy.items[number], os.O_RDONLY | os.O_NONBLOCK | os.O_NOATIME
                items[number] = open_inside(item.root, f"/{item.source.path}", flags)
                stack.callback(os.close, items[number])
            plain = [(*places, list(map(_FOR_PROGRAM, members))) for *places, members in jobs]
            marshal.dump((items, plain), order)
            order.seek(0)

        await uninterrupted(asyncio.to_thread(prepare))
        async with chroot.start(
            _PROGRAM, {"root": str(root)}, descriptors=[*items.values()], stdin=order.fileno()
        ) as process:
            _, stderr = await process.communicate()
    return chroot.parse_outcome(stderr, _Outcome, _PROGRAM.stem).digests
