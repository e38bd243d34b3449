"""An image with Debian's PostgreSQL, nginx and Python, for tests without a registry."""

import hashlib
import subprocess
import tempfile
from pathlib import Path

from tests.e2e.cluster import ROOT, Cluster
from tests.project_files import write_files
from tests.systems.debian_root import run_logged

NAME = "debian-packages:12"
_PACKAGES = "postgresql-15,nginx,python3-psycopg2,busybox-static"
_LEFT_OUT = "libLLVM* libz3* bitcode llvmjit* perl* libperl* gconv share/doc share/locale i18n"
_PATH = "/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin:/bin"
_FILES = {
    "etc/passwd": """
        root:x:0:0::/root:/bin/sh
        www-data:x:33:33::/:/bin/sh
        postgres:x:999:999::/:/bin/sh
        nobody:x:65534:65534::/:/bin/sh
    """,
    "etc/group": "root:x:0:\nwww-data:x:33:\npostgres:x:999:\nnogroup:x:65534:\n",
    "usr/bin/start-postgres": """
        #!/bin/sh -e
        export PGDATA=/var/lib/postgresql/data
        if [ "$(id -u)" = 0 ]; then
            mkdir -p /var/run/postgresql
            chown -R postgres /var/run/postgresql $PGDATA
            exec start-stop-daemon -S -c postgres -n none -a "$0"
        fi
        if [ ! -s $PGDATA/PG_VERSION ]; then
            initdb --auth=trust --no-sync
            echo 'host all all all trust' >>$PGDATA/pg_hba.conf
            pg_ctl -w start
            for file in /docker-entrypoint-initdb.d/*.sql; do psql -f "$file"; done
            pg_ctl -w stop
        fi
        exec postgres -c listen_addresses='*' -c jit=off -c max_connections=300
    """,
}


def import_debian_image(cluster: Cluster, host: str) -> None:
    cluster.docker(host, "import", "-c", f"ENV PATH={_PATH}", str(debian_archive()), NAME)


def debian_archive(packages: str = _PACKAGES, suite: str = "bookworm") -> Path:
    """Return a root file system with these packages, cached until this file changes."""
    recipe = hashlib.sha256(Path(__file__).read_bytes() + f"{suite} {packages}".encode())
    archive = ROOT / "build" / "debian-image" / f"{recipe.hexdigest()[:16]}.tar"
    if not archive.exists():
        archive.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=archive.parent) as directory:
            _make(Path(directory) / "root", Path(directory) / "tar", packages, suite)
            (Path(directory) / "tar").rename(archive)
    return archive


def _make(root: Path, archive: Path, packages: str, suite: str) -> None:
    extract = ("mmdebstrap", "--variant=extract", f"--include={packages}")
    run_logged(root.with_name("log"), *extract, suite, str(root))
    subprocess.run(["chroot", root, "/bin/busybox", "--install", "-s", "/bin"], check=True)
    write_files(root, _FILES)
    (root / "usr/bin/start-postgres").chmod(0o755)
    (root / "tmp").chmod(0o1777)
    patterns = (*_LEFT_OUT.split(), "./dev/*", "./var/cache", "./var/lib/apt")
    excludes = [f"--exclude={pattern}" for pattern in patterns]
    subprocess.run(["tar", "-C", root, *excludes, "-cf", archive, "."], check=True)
