"""Files are listed and copied from a backup while the app runs, by those who may."""

import asyncio
import json
import os
from contextlib import aclosing, contextmanager

import pytest

from shoal.cli.client.api import Client
from shoal.cli.cp.task_files import TaskFiles
from tests.e2e.cluster import container_of
from tests.e2e.test_forward_and_cp import Laptop
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

APP = "album"
COMPOSE = """
    x-base: &base
      image: busybox
      init: true
      command: [sleep, "9999"]
      deploy:
        update_config: {monitor: 1s}
        placement: {constraints: [node.hostname == w1]}
    services:
      web: {<<: *base, volumes: ["photos:/srv/photos"]}
      admin: {<<: *base, privileged: true, volumes: ["keys:/keys"]}
    volumes: {photos: {}, keys: {}}
"""
ODD = "<b>\x1b[2J\n&=%20.jpg"
PHOTO = os.urandom(6 << 20)


@pytest.fixture(scope="module")
def laptop(cluster, tmp_path_factory):
    """Back up the app, change a file, and back it up again. A follower gets the requests."""
    folder = tmp_path_factory.mktemp("project") / APP
    write_files(folder, {"compose.yaml": COMPOSE, "2026/note": "first", f"2026/{ODD}": "odd"})
    (folder / "2026/photo").write_bytes(PHOTO)
    (folder / "2026/link").symlink_to("/etc/passwd")
    managers = (name for name in cluster.hosts if name.startswith("m"))
    follower = max(managers, key=lambda name: name != cluster.leader("m1"))
    found = Laptop(
        folder,
        DOCKER_HOST=cluster.hosts[follower]["docker_host"],
        SHOAL_BACKUP_PASSPHRASE="a long passphrase",
    )
    try:
        found.run("deploy")
        found.run("cp", "2026", "web:/srv/photos/")
        storage = str(folder.parent / "backups")
        found.run("backup", "schedule", "@yearly", "--to", storage, "--volumes", APP)
        found.run("exec", "web", "sh", "-c", "echo second > /srv/photos/2026/note")
        found.run("app", "backup", "--volume", "photos")
        yield Laptop(folder, DOCKER_HOST=cluster.hosts[follower]["docker_host"])
    finally:
        found.run("backup", "off")
        found.run("rm", APP, "--yes", "--volumes")


def test_files_are_listed_and_copied_from_the_chosen_backup(cluster, laptop, tmp_path):
    container = container_of(cluster, "w1", f"{APP}_web")
    listed = laptop.run("app", "backup-files", "photos:/2026")[0]
    assert [line.split()[-1] for line in listed.splitlines()[1:]] == [
        *(r"<b>\x1b[2J\n&=%20.jpg", "link", "note", "photo")
    ]

    laptop.run("cp", "--backup", "latest", "web:/srv/photos/2026", str(tmp_path))
    assert (tmp_path / "2026/photo").read_bytes() == PHOTO
    assert (tmp_path / "2026/note").read_text() == "second\n"
    assert str((tmp_path / "2026/link").readlink()) == "/etc/passwd"

    first = json.loads(laptop.run("app", "backups", "--json")[0])[-1]
    for flag, value in (("--backup", first["ID"]), ("--at", first["TakenAt"])):
        laptop.run("cp", flag, value, f"{APP}/photos:/2026/note", str(tmp_path / flag))
        assert (tmp_path / flag).read_text() == "first"
    laptop.run("cp", "--backup", "latest", f"photos:/2026/{ODD}", str(tmp_path))
    assert (tmp_path / ODD).read_text() == "odd"

    assert container_of(cluster, "w1", f"{APP}_web") == container
    audit = laptop.run("audit")[0]
    assert audit.count("read-files") >= 4
    assert "list-files" in audit
    assert f"backup {first['ID']} of app {APP}: /2026/note" in audit


@contextmanager
def damaged_photo(laptop):
    """Change a byte near the end of the photo's data in the storage."""
    data = laptop.folder.parent / f"backups/volumes/{APP}_photos/data"
    pack = max(data.glob("*/*"), key=lambda file: file.stat().st_size)
    intact = pack.read_bytes()
    changed = bytearray(intact)
    changed[-10_000] ^= 1
    pack.write_bytes(changed)
    try:
        yield
    finally:
        pack.write_bytes(intact)


def test_copy_that_breaks_off_fails_and_leaves_no_short_file(laptop, tmp_path):
    with damaged_photo(laptop):
        refusal = laptop.refusal("cp", "--backup", "latest", "photos:/2026/photo", tmp_path)
    assert "restic dump failed" in refusal
    assert os.listdir(tmp_path) == []


def test_node_reports_the_size_of_a_folder_for_the_progress(cluster, laptop, tmp_path):
    laptop.run("cp", "web:/srv/photos", str(tmp_path))
    assert (tmp_path / "photos/2026/photo").read_bytes() == PHOTO

    async def size():
        url = cluster.hosts["m1"]["docker_host"]
        async with aclosing(Client(url, url.removeprefix("unix://"))) as client:
            return await TaskFiles(client, container).content_size("/srv/photos")

    container = container_of(cluster, "w1", f"{APP}_web")
    assert asyncio.run(size()) == len(PHOTO) + len("odd") + len("second\n")


def test_restore_into_new_app_names_that_app_and_the_way_to_single_files(
    cluster, laptop, tmp_path
):
    restore = (
        "app",
        "restore",
        "--into",
        "look",
        "--volume",
        "photos",
        "--node",
        "w1",
        "--yes",
    )
    try:
        printed = "".join(laptop.run(*restore))
    finally:
        cluster.run("w1", "volume", "rm", "look_photos")
    assert "shoal deploy --app look" in printed
    assert f"shoal cp --backup latest {APP}/{APP}_photos:/PATH ." in printed
    advised = printed.rpartition("from the backup: shoal ")[2].splitlines()[0]
    laptop.run(*advised.replace("/PATH", "/2026/note").split()[:-1], str(tmp_path))
    assert (tmp_path / "note").read_text() == "second\n"


def test_folder_that_is_put_back_has_its_owners_and_modes(laptop):
    make = "mkdir -p up/in; echo x >up/a; chown -R 70:71 up; chown 72 up/a; chmod 3770 up up/in"
    show = ("exec", "web", "sh", "-c", "cd /srv/photos; stat -c '%n %u:%g %a' up up/*")
    laptop.run("exec", "web", "sh", "-c", f"cd /srv/photos; {make}")
    before = laptop.run(*show)[0]
    laptop.run("app", "backup", "--volume", "photos")
    for damage in ("rm -r up", "chown -R 0:0 up; chmod 700 up"):
        laptop.run("exec", "web", "sh", "-c", f"cd /srv/photos; {damage}")
        laptop.run("cp", "--backup", "latest", "web:/srv/photos/up", "web:/srv/photos/")
        assert laptop.run(*show)[0] == before


def test_deployer_reads_only_what_it_may_restore_and_copy(cluster, laptop, tmp_path):
    """It removes the service, so it comes last."""

    def refusal(user, source):
        return user.run("cp", "--backup", "latest", source, str(tmp_path), status=1)[1]

    own, other = (
        Laptop(laptop.folder, SHOAL_TOKEN=laptop.run("token", "create", "--app", app)[0])
        for app in (APP, "another")
    )
    own.run("cp", "--backup", "latest", "photos:/2026/note", str(tmp_path))
    assert f"is for service {APP}_admin, which has" in refusal(own, "keys:/")
    assert f"you may not use app {APP}" in refusal(other, f"{APP}/photos:/")
    assert "has no backup of a volume" in refusal(other, f"another/{APP}_photos:/")

    cluster.docker("m1", "service", "rm", f"{APP}_web")
    assert "only an admin can read its backups" in refusal(own, "photos:/")
    assert os.listdir(tmp_path) == ["note"]
    laptop.run("cp", "--backup", "latest", "photos:/", str(tmp_path / "all"))
    assert (tmp_path / "all/2026/photo").read_bytes() == PHOTO
