"""Local substitutes for the Docker Hub images that the manual uses."""

from pathlib import Path

from tests.e2e.cluster import ROOT, Cluster
from tests.e2e.debian_image import NAME, import_debian_image
from tests.project_files import write_files

POSTGRES = "postgres:15"
_POSTGRES_FILES = {
    "Dockerfile": f"""
        FROM {NAME}
        COPY entrypoint /usr/bin/
        ENV PGDATA=/var/lib/postgresql/data
        VOLUME /var/lib/postgresql/data
        EXPOSE 5432
        STOPSIGNAL SIGINT
        ENTRYPOINT ["entrypoint"]
        CMD ["postgres"]
    """,
    "entrypoint": """
        #!/bin/sh -e
        [ "$1" = postgres ] || exec "$@"
        if [ "$(id -u)" = 0 ]; then
            mkdir -p /var/run/postgresql
            chown -R postgres /var/run/postgresql $PGDATA
            chmod 700 $PGDATA
            exec start-stop-daemon -S -c postgres -n none -a "$0" -- "$@"
        fi
        if [ ! -s $PGDATA/PG_VERSION ]; then
            initdb --auth=trust --no-sync --pwfile="$POSTGRES_PASSWORD_FILE"
            echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
        fi
        exec postgres -c listen_addresses='*' -c jit=off
    """,
}


def load_small_images(cluster: Cluster) -> None:
    """Give m1 `busybox`, and as `nginx` another web server: pages must not show its answers."""
    for archive in ("busybox-latest.tar", "demo-web-1.tar"):
        cluster.docker("m1", "load", "-i", str(ROOT / "build" / "images" / archive))
    cluster.docker("m1", "tag", "demo/web:1", "nginx")


def build_postgres(cluster: Cluster, directory: Path) -> None:
    """Give m1 Debian's PostgreSQL, set up like the official image."""
    if not cluster.docker("m1", "images", "-q", POSTGRES):
        import_debian_image(cluster, "m1")
        write_files(directory, _POSTGRES_FILES)
        (directory / "entrypoint").chmod(0o755)
        cluster.docker("m1", "build", "-t", POSTGRES, str(directory))
