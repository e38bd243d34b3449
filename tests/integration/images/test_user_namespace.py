"""Layers on a host that is in a user namespace, such as an unprivileged LXC container."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.root

_PROGRAM = """
import asyncio, io, os, shutil, sys, tarfile
from pathlib import Path
from agent.images.image_maker import Draft, ImageMaker
from agent.images.store import ImageStore
from agent.runtime.oci import rootfs
from shoal.common.clock import SystemClock
from shoal.model.container import ContainerConfig

async def archive(names):
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for name in names.split():
            member = tarfile.TarInfo(name)
            if name == "null":
                member.type, member.devmajor, member.devminor = tarfile.CHRTYPE, 1, 3
            if name == "foreign":
                member.uid, member.gid, member.mode = 718322462, 454177323, 0o6774
            tar.addfile(member)
    yield packed.getvalue()

async def main(root):
    store = ImageStore(root / "images", SystemClock())
    await store.open()
    maker, image = ImageMaker(store, SystemClock()), ""
    for names in ("a/old gone null foreign", "a/.wh..wh..opq a/new .wh.gone"):
        draft = Draft(config=ContainerConfig(), base=image, platform=maker.platform(""))
        image = (await maker.make(draft, archive(names))).id
    merged = rootfs.mount(root / "container", await store.layers(image))
    found = (merged / "foreign").stat()
    print(found.st_uid, found.st_gid, oct(found.st_mode))
    (merged / "foreign").unlink()
    print(os.listdir(merged), os.listdir(merged / "a"))
    shutil.rmtree(merged / "a")
    (merged / "a").mkdir()
    print(os.listdir(merged / "a"))

asyncio.run(main(Path(sys.argv[1])))
"""


@pytest.fixture(scope="module")
def printed(tmp_path_factory):
    command = [
        "unshare",
        "-Urm",
        sys.executable,
        "-c",
        _PROGRAM,
        tmp_path_factory.mktemp("host"),
    ]
    return subprocess.check_output(command, text=True).splitlines()


def test_opaque_directories_and_whiteouts_hide_lower_files(printed):
    assert printed[1:] == ["['a'] ['new']", "[]"]


def test_file_of_an_unmapped_owner_belongs_to_root_and_grants_nothing_more(printed):
    assert printed[0] == "0 0 0o100744"
