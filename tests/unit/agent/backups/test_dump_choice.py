"""Whether a volume is backed up as a dump follows from its files, its containers and labels."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.backups.databases.detection import DataDirectory, data_directories
from agent.backups.dump_choice import (
    VolumeUser,
    choose_dump,
    file_copy_warnings,
    stopped_databases,
    unmet_labels,
)
from agent.engine.records import MountPoint
from shoal.model.backups.volume_jobs import DumpSource
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.dump_settings import DumpSettings
from shoal.model.volumes.snapshot_content import DumpFormat

POSTGRES = [DataDirectory(DumpFormat.POSTGRES, "", is_alone=True)]
EMPTY = [DataDirectory(DumpFormat.REDIS, "", is_alone=True, has_files=False)]
REDIS = [DataDirectory(DumpFormat.REDIS, "", is_alone=True)]
OWN = {"dump": "export-all", "restore": "import-all"}


def user(image="postgres:17", volumes=None, *, programs=("postgres",), env=None, **labels):
    """Return a task's container. `volumes` maps paths, which are also names, to databases."""
    settings = DumpSettings.of({f"shoal.backup.{key}": text for key, text in labels.items()})
    return VolumeUser(
        id=image,
        image=image,
        env=env or {},
        source=DumpSource(task_id="t", service="db", settings=settings),
        programs=frozenset(programs),
        volumes=[
            (MountPoint(type="volume", name=path, destination=path), found)
            for path, found in (volumes or {"/v": POSTGRES}).items()
        ],
    )


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ("PG_VERSION base/1/PG_VERSION", [("postgres", "", True)]),
        (
            "18/docker/PG_VERSION .psql_history lost+found/1 data/",
            [("postgres", "18/docker", True)],
        ),
        ("pgdata/PG_VERSION uploads/cat.png", [("postgres", "pgdata", True)]),
        ("pgdata/PG_VERSION .gitkeep old.rdb", [("postgres", "pgdata", True)]),
        (" ".join([*map(str, range(50)), "pg/PG_VERSION"]), [("postgres", "pg", True)]),
        ("17/PG_VERSION 18/PG_VERSION", [("postgres", "17", False), ("postgres", "18", False)]),
        ("ibdata1 shop/t.ibd", [("mysql", "", True)]),
        ("WiredTiger", [("mongodb", "", True)]),
        ("dump.rdb appendonlydir/a.aof", [("redis", "", True)]),
        ("", [("redis", "", True)]),
        ("dump.rdb users.acl", [("redis", "", True)]),
        (".gitkeep redis.conf", [("redis", "", True)]),
        ("db/dump.rdb", [("redis", "db", True)]),
        ("dump.rdb old/dump.rdb", [("redis", "", True)]),
        ("uploads/cat.png", []),
    ],
)
def test_databases_are_found_by_their_files(tmp_path: Path, files: str, expected) -> None:
    for name in files.split():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).mkdir() if name.endswith("/") else (tmp_path / name).touch()
    found = [(d.format.value, d.path, d.is_alone) for d in data_directories(tmp_path)]
    assert sorted(found) == expected


def test_search_for_databases_follows_no_link(tmp_path: Path) -> None:
    (tmp_path / "host").mkdir()
    (tmp_path / "host/PG_VERSION").touch()
    (tmp_path / "volume").mkdir()
    (tmp_path / "volume/file").touch()
    (tmp_path / "volume/data").symlink_to(tmp_path / "host")
    assert data_directories(tmp_path / "volume") == []


@pytest.mark.parametrize(
    "container",
    [
        user("docker.io/library/postgres:17@sha256:0a"),
        user("registry.example.com:5000/postgis/postgis"),
        user("pgvector/pgvector:pg17"),
        user("timescale/timescaledb:latest-pg17"),
        user("shop-db:latest", env={"PG_MAJOR": "17"}),
        user("example/database", dump=" PostgreSQL "),
    ],
    ids=lambda container: container.image,
)
def test_running_postgres_is_dumped(container: VolumeUser) -> None:
    assert choose_dump("/v", [container]).format is DumpFormat.POSTGRES


def test_server_is_dumped_and_not_a_helper_with_the_same_image() -> None:
    helper = user("postgres:16", programs=["sleep"])
    assert choose_dump("/v", [helper, user()]).container == "postgres:17"
    assert choose_dump("/v", [helper]) is None
    assert stopped_databases(POSTGRES, [helper]) == {DumpFormat.POSTGRES}
    assert stopped_databases(POSTGRES, [helper, user()]) == set()


@pytest.mark.parametrize(
    ("container", "advice"),
    [
        (user("bitnami/postgresql"), "give its service the label shoal.backup.dump"),
        (
            user(volumes={"/v": [DataDirectory(DumpFormat.POSTGRES, "pg", is_alone=False)]}),
            "only if the volume has no other database",
        ),
        (user("bitnami/redis", {"/v": REDIS}, programs=["redis-server"]), "shoal.backup.dump"),
        (user("redis", {"/v": REDIS, "/data": REDIS}, programs=["redis-server"]), ""),
        (user(dump="False"), ""),
    ],
)
def test_files_of_a_running_database_get_a_warning_unless_chosen(container, advice) -> None:
    warnings = list(file_copy_warnings(container.volumes[0][1], [container]))
    assert choose_dump("/v", [container]) is None
    assert [warning.endswith(advice) for warning in warnings] == [True] * bool(advice)


def test_other_empty_volume_of_redis_is_saved_as_files() -> None:
    redis = user("valkey/valkey", {"/data": EMPTY, "/logs": EMPTY}, programs=["valkey-server"])
    assert choose_dump("/data", [redis]).format is DumpFormat.REDIS
    assert choose_dump("/logs", [redis]) is None


@pytest.mark.parametrize(
    "container",
    [
        user("app", {"/v": []}, **OWN),
        user("app", {"/v": [], "/other": []}, path="/v/", **OWN),
        user("postgres", {"/v": POSTGRES, "/other": EMPTY}, **OWN),
    ],
)
def test_own_dump_command_stands_for_one_volume(container: VolumeUser) -> None:
    assert choose_dump("/v", [container]).format is DumpFormat.CUSTOM
    assert choose_dump("/other", [container]) is None


@pytest.mark.parametrize("labels", [{}, {"path": "/typo"}])
def test_own_dump_command_without_a_clear_volume_is_refused(labels) -> None:
    container = user("app", {"/a": [], "/b": []}, **OWN, **labels)
    with pytest.raises(FailedPrecondition, match=r"label shoal\.backup\.path to one of /a, /b"):
        choose_dump("/a", [container])


@pytest.mark.parametrize(
    ("container", "is_dumped"),
    [
        (user(), False),
        (replace(user(volumes={"/v": POSTGRES, "/a": []}), anonymous=frozenset({"/a"})), False),
        (user(volumes={"/v": POSTGRES, "/wal": []}), True),
        (user(dump="postgres"), True),
        (user(**OWN), True),
        (user("redis", {"/v": EMPTY}, programs=("redis-server",), path="/v"), True),
    ],
)
def test_volume_with_snapshots_is_dumped_only_by_choice_or_need(container, is_dumped) -> None:
    assert choose_dump("/v", [container]) is not None
    assert (choose_dump("/v", [container], has_snapshots=True) is not None) is is_dumped


def test_server_with_another_name_is_dumped_for_its_directory_or_its_label() -> None:
    served = frozenset({DumpFormat.POSTGRES})
    wrapped = replace(user("supabase/postgres", programs=[".postgres-wrapp"]), served=served)
    labelled = user("hidden", programs=["sandbox"], dump="postgres")
    assert choose_dump("/v", [wrapped]).is_optional
    assert choose_dump("/v", [labelled]).is_optional
    assert not choose_dump("/v", [user()]).is_optional
    assert choose_dump("/v", [labelled, wrapped]).container == wrapped.id
    assert list(file_copy_warnings(POSTGRES, [replace(wrapped, image="unknown")]))


def test_label_that_gives_no_volume_a_dump_gets_a_warning() -> None:
    assert "shoal.backup.dump=mysql" in next(unmet_labels([user(dump="mysql")]))
    assert list(unmet_labels([user(dump="postgres", path="/typo")]))
    assert not list(
        unmet_labels([user(volumes={"/v": POSTGRES, "/logs": []}, dump="postgres")])
    )


@pytest.mark.parametrize(
    ("image", "is_optional"),
    [("jc21/mariadb-aria:10", True), ("yobasystems/alpine-mariadb", True), ("mariadb", False)],
)
def test_dump_is_optional_for_images_that_earlier_releases_copied(image, is_optional) -> None:
    files = {"/v": [DataDirectory(DumpFormat.MYSQL, "", is_alone=True)]}
    dump = choose_dump("/v", [user(image, files, programs=["mysqld"])])
    assert dump.is_optional is is_optional
