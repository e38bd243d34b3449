"""Tells from a spec alone which of its mounts hold the files of a known database. Pure."""

import posixpath
import re
from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from shoal.model.formats.paths import is_within
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.volumes.data_mounts import Storage, data_mounts
from shoal.model.volumes.password_table import (
    OF_MARIADB,
    OF_MYSQL,
    OF_OTHERS,
    InitialPassword,
)

_SERVERS = """
    clickhouse-server cockroach elasticsearch etcd influxd keydb-server mariadbd mariadbd-safe
    minio mongod mysqld mysqld_safe pg_ctl postgres postmaster rabbitmq-server redis-server
    sqlservr valkey-server
"""
"""Programs that own their data directory. Their lock files do not work across containers."""
_OTHER_DIRECTORIES = (
    *("/bitnami/redis", "/bitnami/valkey", "/cockroach/cockroach-data", "/opt/couchdb/data"),
    *("/usr/share/elasticsearch/data", "/usr/share/opensearch/data"),
    *("/var/lib/cassandra", "/var/lib/clickhouse", "/var/lib/influxdb"),
)
"""Of the databases that have no password in `password_table`."""
_IMAGES_WITH_DATA = re.compile(r"(redis|valkey|keydb)(-stack(-server)?)?")
"""These have their files in /data, as many other programs do."""


def is_database_server(program: str) -> bool:
    """Whether a program's name or path is that of a database server."""
    return posixpath.basename(program) in _SERVERS.split()


def starts_server(spec: ServiceSpec) -> bool:
    """Whether a database's image would run its server with this entrypoint and command."""
    container = _container(spec)
    if not container.command and all(word.startswith("-") for word in container.args[:1]):
        return True
    return any(map(is_database_server, (*container.command[:1], *container.args[:1])))


def image_name(spec: ServiceSpec) -> str:
    """Return the last part of the image's repository: `redis` for `bitnami/redis:7`."""
    return _container(spec).image.partition("@")[0].rpartition("/")[2].partition(":")[0]


def may_be_cache(spec: ServiceSpec) -> bool:
    """Whether the image is that of a database which often holds only a cache."""
    return bool(_IMAGES_WITH_DATA.fullmatch(image_name(spec)))


def database_mounts(spec: ServiceSpec, adopted: Iterable[str] = ()) -> dict[str, Storage]:
    """Return those of `data_mounts` at which a known database has its files."""
    return {
        path: storage
        for path, storage in data_mounts(spec, adopted).items()
        if any(accounts_at(spec, (path,)))
        or any(is_within(path, top) for top in _OTHER_DIRECTORIES)
        or (path == "/data" and _IMAGES_WITH_DATA.fullmatch(image_name(spec)))
    }


def exclusive_database_files(spec: ServiceSpec) -> list[Storage]:
    """Return the files of a known database, which only one task at a time may open.

    The command does not matter, because a script may start the server. The label
    `shoal.volumes.pin=false` exempts only a cache, because a database on a share may have it
    in order to move between nodes.
    """
    if not _container(spec).mounts:
        return []
    pinned = spec if may_be_cache(spec) else replace(spec, labels={})
    return list(database_mounts(pinned).values())


def chosen_directories(spec: ServiceSpec) -> set[str]:
    """Return the data directories that a spec sets, as with `PGDATA`."""
    return {path for account in (*OF_MYSQL, *OF_OTHERS) for path in _chosen(spec, account)}


def _chosen(spec: ServiceSpec, account: InitialPassword) -> list[str]:
    container = _container(spec)
    settings = "\n".join((" ".join((*container.command, *container.args)), *container.env))
    return re.findall(account.setting, settings) if account.setting else []


def accounts_at(spec: ServiceSpec, paths: Collection[str]) -> Iterator[InitialPassword]:
    """Yield the accounts of the databases whose files are at these paths of the container."""
    container = _container(spec)
    is_mariadb = "mariadb" in container.image or any(
        entry.startswith("MARIADB_") and entry.partition("=")[2] for entry in container.env
    )
    for account in (*(OF_MARIADB if is_mariadb else OF_MYSQL), *OF_OTHERS):
        chosen = _chosen(spec, account)
        common = account.common_directories if account.image in container.image else ()
        if any(
            path in common
            or any(is_within(path, top) for top in account.directories)
            or any(is_within(directory, path) for directory in chosen)
            for path in paths
        ):
            yield account


def _container(spec: ServiceSpec) -> ContainerSpec:
    return spec.task_template.container_spec or ContainerSpec()
