"""A volume that fills over half of its disk: each refusal's advice is followed."""

import os
import re
import shlex
import shutil

import pytest

from tests.e2e.small_disk import small_disk
from tests.e2e.test_forward_and_cp import Laptop
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

MIB = 1 << 20
COMPOSE = """
    services:
      web:
        image: busybox
        init: true
        command: [sleep, "9999"]
        deploy: {update_config: {monitor: 1s}}
        volumes: ["photos:/data"]
    volumes: {photos: {}}
"""
PHOTO = os.urandom(30 * MIB)


class Album(Laptop):
    """An app with 30 MiB of data and a backup, on a disk with 20 MiB free."""

    def __init__(self, hosts, folder):
        write_files(folder, {"compose.yaml": COMPOSE})
        host = hosts.hosts["m1"]["docker_host"]
        super().__init__(folder, DOCKER_HOST=host, SHOAL_BACKUP_PASSPHRASE="a long passphrase")
        self.hosts, self.store = hosts, folder.parent / "store"
        self.run("deploy")
        self.data.joinpath("photo").write_bytes(PHOTO)
        self.store.mkdir()
        self.run("backup", "schedule", "@yearly", "--to", self.store, "--volumes", "album")
        hosts.leave_free(20 * MIB)

    @property
    def data(self):
        words = ("volume", "inspect", "-f", "{{.Mountpoint}}", "album_photos")
        return self.folder / self.hosts.docker("m1", *words).strip()

    def advised(self, text, start):
        return shlex.split(re.search(f"`shoal ({start}[^`]*)`", text)[1])


@pytest.fixture(scope="module")
def album(images, tmp_path_factory):
    with small_disk(0) as hosts:
        yield Album(hosts, tmp_path_factory.mktemp("project") / "album")


def test_refused_restore_names_ways_that_work(album):
    (album.data / "later").write_text("later")
    running = album.hosts.containers()
    refusal = album.refusal("app", "restore", "--dry-run")
    assert re.search(r"m1 has no room .* at least 31.5 MB, and the disk has \d+.\d MB", refusal)
    assert album.hosts.containers() == running

    copy = album.advised(refusal, "cp")
    album.run(*(word.replace("/PATH", "/photo") for word in copy))
    assert (album.folder / "photo").read_bytes() == PHOTO

    assert "add --delete-first" in refusal
    output, _ = album.run("app", "restore", "--delete-first", "--yes")
    assert "if it fails, the volumes are empty" in output
    assert os.listdir(album.data) == ["photo"]
    assert (album.data / "photo").read_bytes() == PHOTO
    assert album.hosts.running("m1", "album_web") == 1
    undo = re.search(r"--backup (\S+)", output)[1]
    album.run("cp", "--backup", undo, "album/album_photos:/later", ".")


def test_nothing_is_deleted_for_a_backup_that_has_lost_its_index(album):
    indexes = {path: path.read_bytes() for path in album.store.glob("volumes/*/index/*")}
    for path in indexes:
        path.unlink()
    running = album.hosts.containers()
    error = album.refusal("app", "restore", "--delete-first", "--no-backup", "--yes")
    for path, content in indexes.items():
        path.write_bytes(content)
    assert "No volume was changed" in error
    assert (os.listdir(album.data), album.hosts.containers()) == (["photo"], running)


def test_service_waits_if_restore_fails_after_the_deletion(album):
    pack = max(album.store.glob("volumes/*/data/*/*"), key=lambda path: path.stat().st_size)
    content = pack.read_bytes()
    pack.write_bytes(bytes(len(content)))
    error = album.refusal("app", "restore", "--delete-first", "--no-backup", "--yes")
    assert "The present data was deleted" in error
    assert "has no data until its restore" in "".join(album.run("app", "backup", status=1))
    assert (os.listdir(album.data), album.hosts.running("m1", "album_web")) == ([], 0)

    pack.write_bytes(content)
    album.run("app", "restore", "--yes")
    assert (album.data / "photo").read_bytes() == PHOTO


def test_file_that_does_not_fit_is_refused_or_stopped(album):
    album.run("volume", "backup", "album_photos", "photos.backup")
    restore = ("volume", "restore", "album_photos", "photos.backup", "--force", "--yes")
    running = album.hosts.containers()
    refusal = album.refusal(*restore)
    assert re.search("no room .* which loses it", refusal)
    assert album.hosts.containers() == running

    album.run("app", "stop", "album")
    album.run(*album.advised(refusal, "volume rm"), "--yes")
    album.run(*restore)
    album.run("app", "start", "album")
    assert (album.data / "photo").read_bytes() == PHOTO

    (album.data / "photo").write_bytes(b"x" * len(PHOTO))  # its backup is small
    album.run("volume", "backup", "album_photos", "photos.backup")
    assert re.search("Shoal stopped the copy.*volume rm", album.refusal(*restore))
    assert os.listdir(album.data) == ["photo"]
    assert shutil.disk_usage(album.data).free > 15 * MIB


def test_restore_of_unknown_size_is_stopped_and_cleaned_up(album):
    (album.data / "photo").write_bytes(b"x" * len(PHOTO))
    album.run("app", "backup", "--fresh")
    assert "If it does not fit" in album.run("app", "restore", "--dry-run")[0]
    error = album.refusal("app", "restore", "--yes")
    assert re.search("Shoal stopped the copy.*--delete-first.*No volume was changed", error)
    eventually(lambda: shutil.disk_usage(album.data).free, lambda free: free > 15 * MIB)
    assert album.hosts.running("m1", "album_web") == 1


def test_plan_shows_the_sizes_of_a_restore_that_fits(album):
    album.hosts.make_room()
    output, _ = album.run("app", "restore", "--into", "look", "--node", "m1", "--yes")
    assert re.search(
        r"needs about 31.5 MB of room, and the disk of m1 has [\d.]+ MB free", output
    )
    assert "as a second app, beside album: shoal deploy --app look" in output
    assert "shoal cp --backup latest" in output.splitlines()[-1]


def test_restore_of_a_removed_app_is_refused_before_its_deploy(album):
    (album.data / "photo").write_bytes(PHOTO)
    album.run("app", "backup")
    album.run("rm", "album", "--yes")
    album.hosts.leave_free(20 * MIB)
    refusal = album.refusal("app", "restore", "--app", "album", "--deploy", "--dry-run")
    assert "m1 has no room for the backup of album_photos" in refusal
