"""ADD and COPY on real directory trees, some with malicious symlinks."""

import io
import os
import stat
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agent.build.builder import mounted_image
from agent.build.builder.copy_layers import copy_files
from agent.build.builder.copy_plan import Copy, CopyItem
from agent.build.builder.mounted_image import MountedImage
from agent.build.builder.sources import files as sources
from agent.build.builder.sources.files import Source
from agent.disk import overlay_attributes
from agent.engine.files import layer_archive
from agent.images.image_maker import Draft, ImageMaker
from shoal.common.clock import SystemClock
from shoal.model.container import ContainerConfig
from shoal.model.errors import Internal, InvalidArgument, NotFound
from tests.integration.images.test_store import opened
from tests.unit.agent.images.crafting import pieces

pytestmark = pytest.mark.root


@pytest.fixture
def context(tmp_path: Path) -> Path:
    root = tmp_path / "context"
    (root / "d" / "inner").mkdir(parents=True)
    (root / "a.txt").write_text("a")
    (root / "b.txt").write_text("b")
    (root / "d" / "inner" / "c").write_text("c")
    (root / "d" / "link").symlink_to("/etc/passwd")
    return root


@pytest.fixture
async def image(tmp_path: Path) -> AsyncIterator[MountedImage]:
    """An image whose symlinks point outside its root."""
    layer = tmp_path / "layer"
    (layer / "there").mkdir(parents=True)
    (layer / "there" / "old").write_text("old")
    (layer / "out").symlink_to("../../../../../../there")
    (layer / "abroad").symlink_to(str(tmp_path / "outside"))
    async with mounted_image.mount_layers(tmp_path / "work", [layer]) as found:
        yield found


def copy_items(context: Path, wanted: str, destination: str) -> list[CopyItem]:
    found = sources.find_sources(context, wanted)
    return [CopyItem(root=context, source=source, destination=destination) for source in found]


async def copy(
    image: MountedImage, items: list[CopyItem], owner: tuple[int, int] | None
) -> None:
    await copy_files(image.root, Copy(items=items, owner=owner))


def names(found: list[Source]) -> list[str]:
    return [source.path for source in found]


def test_sources_are_found_by_path_and_glob(context: Path) -> None:
    assert names(sources.find_sources(context, "/a.txt")) == ["a.txt"]
    assert names(sources.find_sources(context, "./d/../*.txt")) == ["a.txt", "b.txt"]
    assert names(sources.find_sources(context, "[^a]*")) == ["b.txt", "d"]
    assert names(sources.find_sources(context, "d/*/c")) == ["d/inner/c"]
    assert sources.find_sources(context, "*.md") == []
    (context / "a*").write_text("")
    assert names(sources.find_sources(context, r"a\*")) == ["a*"]
    (context / "!a").write_text("")
    assert names(sources.find_sources(context, r"\!*")) == ["!a"]


@pytest.mark.parametrize("wanted", ["none", "d/link", "a.txt/x"])
def test_source_missing_from_context_is_not_found(context: Path, wanted: str) -> None:
    with pytest.raises(NotFound, match=f"stat {wanted}: file does not exist"):
        sources.find_sources(context, wanted)


def test_path_outside_context_or_fifo_is_rejected(context: Path) -> None:
    with pytest.raises(InvalidArgument, match="forbidden path outside the build context"):
        sources.find_sources(context, "d/../../layer")
    os.mkfifo(context / "pipe")
    with pytest.raises(InvalidArgument, match="neither a file nor a directory"):
        sources.find_sources(context, "pipe")


def test_digest_covers_content_and_mode_but_not_mtime(context: Path) -> None:
    [before] = sources.find_sources(context, "d")
    os.utime(context / "d" / "inner" / "c", (1, 1))
    assert sources.find_sources(context, "d")[0].digest == before.digest
    (context / "d" / "inner" / "c").chmod(0o755)
    [after] = sources.find_sources(context, "d")
    assert after.digest != before.digest


async def test_copy_places_files_with_owner_and_keeps_symlinks(
    context: Path, image: MountedImage
) -> None:
    await copy(image, copy_items(context, "*.txt", "/new/"), (7, 8))
    await copy(image, copy_items(context, "a.txt", "/there"), (0, 0))
    await copy(image, copy_items(context, "d", "/there"), None)
    await copy(image, copy_items(context, "b.txt", "/renamed"), (0, 0))
    root = image.root
    assert (root / "new" / "b.txt").read_text() == "b"
    assert ((root / "new").stat().st_uid, (root / "new" / "a.txt").stat().st_gid) == (7, 8)
    assert sorted(path.name for path in (root / "there").iterdir()) == [
        *("a.txt", "inner", "link", "old"),
    ]
    assert os.readlink(root / "there" / "link") == "/etc/passwd"
    assert (root / "renamed").read_text() == "b"


async def test_destination_symlinks_resolve_inside_the_image(
    context: Path, image: MountedImage, tmp_path: Path
) -> None:
    await copy(image, copy_items(context, "a.txt", "/out/"), (0, 0))
    assert (image.root / "there" / "a.txt").read_text() == "a"
    await copy(image, copy_items(context, "a.txt", "/abroad/"), (0, 0))
    assert not (tmp_path / "outside").exists()
    assert (image.root / tmp_path.relative_to("/") / "outside" / "a.txt").read_text() == "a"


async def test_sparse_files_and_hard_links_are_preserved(
    context: Path, image: MountedImage
) -> None:
    with (context / "d" / "sparse").open("wb") as sparse:
        sparse.truncate(1 << 40)
        sparse.write(b"begin")
    os.link(context / "d" / "inner" / "c", context / "d" / "same")
    (context / "d" / "sparse").chmod(stat.S_ISUID | 0o755)
    await copy(image, copy_items(context, "d", "/all"), (0, 0))
    found = (image.root / "all" / "sparse").stat()
    assert (found.st_size, found.st_blocks < 100) == (1 << 40, True)
    assert stat.S_IMODE(found.st_mode) == stat.S_ISUID | 0o755
    assert (image.root / "all" / "same").stat().st_nlink == 2


async def test_a_device_is_refused(context: Path, image: MountedImage) -> None:
    os.mknod(context / "d" / "null", stat.S_IFCHR | 0o666, os.makedev(1, 3))
    with pytest.raises(InvalidArgument, match="'null' is a device node"):
        await copy(image, copy_items(context, "d", "/all"), (0, 0))


async def test_layer_contains_only_written_files(context: Path, image: MountedImage) -> None:
    async with image.layer() as nothing:
        assert nothing is None
    await copy(image, copy_items(context, "a.txt", "/new/"), (0, 0))
    async with image.layer() as layer:
        assert layer is not None
        content = b"".join([data async for data in layer])
    assert b"new/a.txt" in content
    assert b"there" not in content


@pytest.mark.parametrize("name", ["usual", ".wh.odd", "linked symlink"])
async def test_moved_files_equal_those_that_another_host_unpacks(
    context: Path, image: MountedImage, tmp_path: Path, name: str
) -> None:
    (context / name).touch()
    (context / "twin").hardlink_to(context / "a.txt")
    (context / "b.txt").chmod(0o4751)
    os.utime(context / "b.txt", (500.5, 500.5))
    await copy(image, copy_items(context, ".", "/there/"), (7, 8))
    for deleted in ("there/old", "out"):
        (image.root / deleted).unlink()
    if name == "linked symlink":
        os.link(image.root / "abroad", image.root / "again", follow_symlinks=False)
    async with image.layer(latest=600) as layer:
        assert layer is not None
        archive = b"".join([chunk async for chunk in layer])
    results, files = [], image.written_files(latest=600)
    for host, written in (("here", files), ("elsewhere", None)):
        store = await opened(tmp_path / host)
        maker = ImageMaker(store, SystemClock())
        draft = Draft(config=ContainerConfig(), platform=maker.platform(""))
        made = await maker.make(draft, pieces(archive), written=written)
        [root] = await store.layers(made.id)
        found = {path.relative_to(root): path.lstat() for path in root.rglob("*")}
        facts = {
            path: (s.st_mode, s.st_uid, s.st_gid, s.st_nlink, s.st_mtime_ns)
            for path, s in found.items()
            if not stat.S_ISCHR(s.st_mode)  # a whiteout has the time of its unpacking
        }
        assert (found[Path("out")].st_mode, found[Path("out")].st_nlink) == (stat.S_IFCHR, 1)
        assert not await store.verify(made.id)
        results.append((made.layer_sizes, set(found), facts))
    assert results[0] == results[1]
    assert (files.directory / "there").exists() is (name != "usual")


async def test_file_whose_content_stayed_in_a_lower_layer_is_not_packed_as_zeros(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overlay_attributes, "MOUNT_OPTIONS", ",metacopy=on")  # a kernel default
    (layer := tmp_path / "layer").mkdir()
    (layer / "run").write_text("content")
    async with mounted_image.mount_layers(tmp_path / "work", [layer]) as image:
        (image.root / "run").chmod(0o755)
        async with image.layer() as archive:
            assert archive is not None
            with pytest.raises(Internal, match="metacopy"):
                _ = [chunk async for chunk in archive]


@pytest.mark.parametrize(
    ("latest", "exact_second"), [(None, None), (600, None), (None, 700), (600, 700)]
)
def test_small_files_are_packed_exactly_as_tarfile_packs_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, latest: int | None, exact_second: int
) -> None:
    monkeypatch.chdir(tmp_path)
    sizes = {f"size{size}": size for size in (0, 1, 511, 512, 513, 1 << 16)}
    plain = [*sizes, "n" * 100, "setuid", "owner", "zero"]
    unusual = ["n" * 101, "\u00fc", "large", "uid", "gid", "past", "xattr", "linked"]
    for name in (*plain, *unusual, "fraction"):
        Path(name).write_bytes(os.urandom((sizes | {"large": 70_000}).get(name, 3)))
        seconds = {"zero": 0, "past": -1, "fraction": 700.5}.get(name, 800.5)
        os.utime(name, (seconds, seconds))
    for name, owner in {"owner": (8**7 - 1, 5), "uid": (8**7, 0), "gid": (0, 8**7)}.items():
        os.chown(name, *owner)
    Path("setuid").chmod(0o6751)
    os.setxattr("xattr", "user.a", b"b")
    os.link("linked", "twin")
    os.symlink("size1", "symlink")
    os.mkdir("directory")
    request = {"latest": latest, "exact_second": exact_second}
    quick, reference, taken = io.BytesIO(), io.BytesIO(), set()
    with (
        tarfile.open(fileobj=quick, mode="w|", format=tarfile.PAX_FORMAT) as archive,
        tarfile.open(fileobj=reference, mode="w|", format=tarfile.PAX_FORMAT) as expected,
    ):
        for name in sorted(os.listdir()):
            layer_archive._add_change(expected, name, request)
            if layer_archive._add_small_file(archive, name, request):
                taken.add(name)
            else:
                layer_archive._add_change(archive, name, request)
    assert quick.getvalue() == reference.getvalue()
    assert taken == {*plain, *(() if exact_second else ("fraction",))}


async def test_hashing_and_copying_write_nothing_to_the_sources(
    context: Path, image: MountedImage
) -> None:
    os.utime(context / "a.txt", (5, 5))
    await copy(image, copy_items(context, ".", "/new/"), (0, 0))
    assert (context / "a.txt").stat().st_atime == 5


async def test_copied_file_replaces_any_entry_without_writing_through_it(
    context: Path, image: MountedImage
) -> None:
    for name in ("there", "out", "abroad"):
        (context / name).write_text(name)
    (context / "twin").hardlink_to(context / "a.txt")
    (image.root / "twin").write_text("old")
    await copy(image, copy_items(context, ".", "/"), (0, 0))
    for name in ("there", "out", "abroad", "twin"):
        assert not (image.root / name).is_symlink()
        assert (image.root / name).read_text() == (context / name).read_text()
