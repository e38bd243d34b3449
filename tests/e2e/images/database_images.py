"""Real databases in images that behave like the official ones, for tests without a registry.

As there, an entrypoint creates the database from variables and their `_FILE` variants, runs the
scripts in `/docker-entrypoint-initdb.d` on a temporary server, and then starts the real one.
"""

import io
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path
from textwrap import dedent

from tests.e2e.cluster import Cluster
from tests.e2e.images import conda_image, mysql_entrypoints
from tests.e2e.images.debian_image import debian_archive

POSTGRES = "postgres:15"
POSTGRES_13, POSTGRES_17, POSTGRES_18 = "postgres:13", "postgres:17", "postgres:18"
MARIADB, MARIADB_11 = "mariadb:10.11", "mariadb:11.8"
LINUXSERVER_MARIADB, MARIADB_ARIA = "linuxserver/mariadb:11.8", "jc21/mariadb-aria:10.11"
REDIS = "redis:7"
MYSQL_8_0, MYSQL, MYSQL_9 = "mysql:8.0", "mysql:8", "mysql:9"
MONGODB = "mongo:8"
SQLITE = "app-with-sqlite:1"
VALKEY = "valkey/valkey:9"
_OTHER_PACKAGES = "mariadb-server,redis-server,busybox-static"
_MARIADB_11_PACKAGES = "base-files,mariadb-server,busybox-static"
_GALERA_PACKAGES = (
    "mariadb-server,galera-4,rsync,busybox-static,"
    "bash,coreutils,grep,sed,mawk,findutils,diffutils,procps,iproute2,lsof"
)
_VERSIONS = {
    MARIADB: "MARIADB_VERSION=1:10.11.14+maria~ubu2204",
    MARIADB_11: "MARIADB_VERSION=1:11.8.3+maria~ubu2404",
    MYSQL_8_0: "MYSQL_MAJOR=8.0 MYSQL_VERSION=8.0.33-1.el8",
    MYSQL: "MYSQL_MAJOR=8.4 MYSQL_VERSION=8.4.2-1.el9",
    MYSQL_9: "MYSQL_MAJOR=innovation MYSQL_VERSION=9.6.0-1.el9",
}
_MARIADB_CHANGES = (
    "VOLUME /var/lib/mysql",
    "EXPOSE 3306",
    'ENTRYPOINT ["docker-entrypoint.sh"]',
)

_OFFICIAL_ENTRYPOINT = {"docker-entrypoint.sh": '#!/bin/sh\nexec entrypoint "$@"\n'}
_BEGINNING = r"""#!/bin/sh -e
setting() { eval "if [ -n \"\$$1_FILE\" ]; then cat \"\$$1_FILE\"; else echo \"\$$1\"; fi"; }
own_and_drop_root() {
    [ "$(id -u)" = 0 ] || return 0
    mkdir -p $OWN
    chown -R 999:999 $OWN
    exec start-stop-daemon -S -c 999:999 -n none -a "$0" -- "$@"
}
"""
_POSTGRES = r"""
    case $1 in -*) set -- postgres "$@" ;; esac
    [ "$1" = postgres ] || exec "$@"
    OWN="/var/run/postgresql $PGDATA" own_and_drop_root "$@"
    chmod 700 "$PGDATA"
    if [ ! -s "$PGDATA/PG_VERSION" ]; then
        home=/var/lib/postgresql
        if [ "$PGDATA" = "$home/$PG_MAJOR/docker" ]; then
            old=$(cat $home/PG_VERSION $home/data/PG_VERSION $home/*/docker/PG_VERSION \
                2>/dev/null; grep " $home/data " /proc/mounts) || true
            [ -z "$old" ] || { echo "$home has data or a mount of another version"; exit 1; }
        fi
        user=$(setting POSTGRES_USER) database=$(setting POSTGRES_DB)
        export PGUSER="${user:-postgres}"
        database=${database:-$PGUSER} method=${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256}
        password=$(setting POSTGRES_PASSWORD)
        [ "$password" ] || [ "$method" = trust ] || { echo "no password is set"; exit 1; }
        echo "${password:-none}" | initdb -U "$PGUSER" -E UTF8 --auth=trust --no-sync \
            --pwfile=/dev/stdin $POSTGRES_INITDB_ARGS
        echo "host all all all $method" >>"$PGDATA/pg_hba.conf"
        printf "listen_addresses = '*'\njit = off\n" >>"$PGDATA/postgresql.conf"
        [ ! -d /opt/conda ] || # its clients look in /tmp
            echo "unix_socket_directories='/var/run/postgresql,/tmp'" \
                >>"$PGDATA/postgresql.conf"
        export PGPASSWORD="$password" PGHOST=
        pg_ctl -w -o "-c listen_addresses=''" start
        [ "$database" = postgres ] || createdb -- "$database"
        for file in /docker-entrypoint-initdb.d/*.sql; do
            [ ! -f "$file" ] || psql -v ON_ERROR_STOP=1 -d "$database" -f "$file"
        done
        pg_ctl -w -m fast stop
    fi
    exec "$@"
"""
_MONGODB = r"""
    OWN=/data/db own_and_drop_root "$@"
    if [ "$MONGO_INITDB_ROOT_USERNAME" ] && [ ! -e /data/db/WiredTiger ]; then
        mongod --quiet --pidfilepath /tmp/docker-entrypoint-temp-mongod.pid &
        python -c 'import sys, pymongo; pymongo.MongoClient().admin.command(
            "createUser", sys.argv[1], pwd=sys.argv[2], roles=["root"])' \
            "$MONGO_INITDB_ROOT_USERNAME" "$(setting MONGO_INITDB_ROOT_PASSWORD)"
        kill $!
        wait
    fi
    exec "$@" ${MONGO_INITDB_ROOT_USERNAME:+--auth}
"""
_REDIS = """
    OWN=/data own_and_drop_root "$@"
    [ "$1" != redis-server ] || set -- "$@" --protected-mode no
    exec "$@"
"""


def import_postgres(
    cluster: Cluster, host: str, name: str = POSTGRES, *, is_recognized: bool = True
) -> None:
    """Give a host an image of PostgreSQL, with the extensions of `contrib`.

    `POSTGRES` is Debian's, and also has nginx, Python and psycopg2. The others are
    conda-forge's, for `slow` tests. 18 has the official image's new paths.
    """
    major = int(name.rpartition(":")[2])
    volume = data = "/var/lib/postgresql/data"
    if major >= 18:
        volume, data = "/var/lib/postgresql", f"/var/lib/postgresql/{major}/docker"
    if major == 15:
        root, path = (
            debian_archive(),
            "/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/bin:/sbin",
        )
    else:
        root, path = conda_image.conda_archive(f"postgres-{major}"), conda_image.PATH
    variable = "PG_MAJOR" if is_recognized else "OWN_MAJOR"
    changes = (
        f"ENV PATH={path} {variable}={major} PGDATA={data}",
        *(f"VOLUME {volume}", "EXPOSE 5432", "STOPSIGNAL SIGINT"),
        *('ENTRYPOINT ["docker-entrypoint.sh"]', 'CMD ["postgres"]'),
    )
    import_image(cluster, host, name, root, _POSTGRES, changes, _OFFICIAL_ENTRYPOINT)


def import_mariadb(cluster: Cluster, host: str, name: str = MARIADB) -> None:
    """Give a host Debian's MariaDB. Like the official image, 11 has no `mysql*` programs."""
    if name == MARIADB:
        root, without = debian_archive(_OTHER_PACKAGES), ""
    else:
        root, without = debian_archive(_MARIADB_11_PACKAGES, "trixie"), "*bin/mysql*"
    changes = (f"ENV {_VERSIONS[name]}", *_MARIADB_CHANGES, 'CMD ["mariadbd"]')
    scripts = {"healthcheck.sh": mysql_entrypoints.MARIADB_HEALTH_CHECK, **_OFFICIAL_ENTRYPOINT}
    import_image(
        cluster, host, name, root, mysql_entrypoints.MARIADB, changes, scripts, without=without
    )


def import_galera(cluster: Cluster, host: str) -> None:
    """Give a host a `MARIADB` that also has Galera, and what its state transfers need."""
    changes = (f"ENV {_VERSIONS[MARIADB]}", *_MARIADB_CHANGES, 'CMD ["mariadbd"]')
    scripts = {"healthcheck.sh": mysql_entrypoints.GALERA_HEALTH_CHECK, **_OFFICIAL_ENTRYPOINT}
    root = debian_archive(_GALERA_PACKAGES)
    import_image(cluster, host, MARIADB, root, mysql_entrypoints.MARIADB, changes, scripts)


def import_linuxserver_mariadb(cluster: Cluster, host: str) -> None:
    changes = ("ENV MYSQL_DIR=/config DATADIR=/config/databases", "VOLUME /config")
    root = debian_archive(_MARIADB_11_PACKAGES, "trixie")
    import_image(
        cluster, host, LINUXSERVER_MARIADB, root, mysql_entrypoints.LINUXSERVER, changes
    )


def import_mariadb_aria(cluster: Cluster, host: str) -> None:
    root, changes = debian_archive(_OTHER_PACKAGES), ("VOLUME /var/lib/mysql",)
    import_image(cluster, host, MARIADB_ARIA, root, mysql_entrypoints.ARIA, changes)


def import_redis(cluster: Cluster, host: str) -> None:
    changes = ("ENV REDIS_VERSION=7", "VOLUME /data", "WORKDIR /data", 'CMD ["redis-server"]')
    import_image(cluster, host, REDIS, debian_archive(_OTHER_PACKAGES), _REDIS, changes)


def import_sqlite(cluster: Cluster, host: str) -> None:
    """Give a host `SQLITE`, which has Python and does nothing."""
    changes = ("VOLUME /data", "STOPSIGNAL SIGKILL", 'CMD ["sleep", "9999"]')
    import_image(cluster, host, SQLITE, debian_archive(), 'exec "$@"', changes)


def import_mysql(cluster: Cluster, host: str, name: str = MYSQL) -> None:
    changes = (
        f"ENV {_VERSIONS[name]}",
        "VOLUME /var/lib/mysql",
        "EXPOSE 3306 33060",
        'CMD ["mysqld"]',
    )
    _import_conda(cluster, host, name, name.replace(":", "-"), mysql_entrypoints.MYSQL, changes)


def import_mongodb(cluster: Cluster, host: str) -> None:
    """Give a host `MONGODB`, which has Python and PyMongo in place of a shell."""
    changes = ("ENV MONGO_MAJOR=8", "VOLUME /data/db /data/configdb", 'CMD ["mongod"]')
    _import_conda(cluster, host, MONGODB, "mongodb", _MONGODB, changes)


def import_valkey(cluster: Cluster, host: str) -> None:
    changes = ("ENV VALKEY_VERSION=9", "VOLUME /data", "WORKDIR /data", 'CMD ["valkey-server"]')
    _import_conda(cluster, host, VALKEY, "valkey", _REDIS, changes)


def _import_conda(
    cluster: Cluster, host: str, name: str, pins: str, entrypoint: str, changes: tuple[str, ...]
) -> None:
    changes = (f"ENV PATH={conda_image.PATH}", *changes)
    import_image(cluster, host, name, conda_image.conda_archive(pins), entrypoint, changes)


def import_image(
    cluster: Cluster,
    host: str,
    name: str,
    root: Path,
    entrypoint: str,
    changes: tuple[str, ...],
    scripts: dict[str, str] | None = None,
    *,
    without: str = "",
) -> None:
    """Import an archive with an entrypoint and other scripts, unless the host has it.

    `without` is a pattern of paths to leave out.
    """
    if cluster.docker(host, "images", "-q", name):
        return
    with tempfile.NamedTemporaryFile(dir=root.parent) as file:
        shutil.copyfile(root, file.name)
        if without:
            subprocess.run(
                ["tar", "--delete", "--wildcards", "-f", file.name, without], check=True
            )
        with tarfile.open(file.name, "a") as archive:
            texts = {"entrypoint": _BEGINNING + dedent(entrypoint), **(scripts or {})}
            for script, text in texts.items():
                member = tarfile.TarInfo(f"usr/bin/{script}")
                member.size, member.mode = len(text.encode()), 0o755
                archive.addfile(member, io.BytesIO(text.encode()))
        flags = [f"--change={change}" for change in ('ENTRYPOINT ["entrypoint"]', *changes)]
        docker = ("docker", "-H", cluster.hosts[host]["docker_host"])
        subprocess.run([*docker, "import", *flags, file.name, name], check=True, timeout=600)
