"""Real PostgreSQL in images that differ from the official one as popular images do."""

from functools import partial

from tests.e2e.cluster import Cluster
from tests.e2e.images import database_images as images
from tests.e2e.images.database_engines import POSTGRES, Engine
from tests.e2e.images.debian_image import debian_archive

DATA = POSTGRES.path
_OFFICIAL = {"docker-entrypoint.sh": '#!/bin/sh\nexec entrypoint "$@"\n'}
_EXTENSIONS = "/usr/share/postgresql/15/extension"

# Its settings and init scripts are in the image, and its superuser is not `postgres`.
_SUPABASE = rf"""
RUN cd /usr/lib/postgresql/15/bin && mv postgres .postgres-wrapped \
 && printf '#!/bin/sh\nexec %s/.postgres-wrapped "$@"\n' $PWD >postgres && chmod 755 postgres \
 && mkdir -p /etc/postgresql /docker-entrypoint-initdb.d && cd /etc/postgresql \
 && printf '%s\n' "data_directory='{DATA}'" "listen_addresses='*'" jit=off >postgresql.conf \
 && printf '%s\n' 'local all supabase_admin scram-sha-256' 'local all all peer' \
    'host all all 127.0.0.1/32 trust' >pg_hba.conf \
 && echo 'CREATE ROLE postgres LOGIN CREATEROLE; CREATE ROLE anon; CREATE SCHEMA api;' \
    'ALTER DATABASE postgres OWNER TO postgres' >/docker-entrypoint-initdb.d/roles.sql
ENV POSTGRES_USER=supabase_admin POSTGRES_DB=postgres
CMD ["postgres", "-D", "/etc/postgresql"]
"""
# Its entrypoint writes the settings, and takes the account from other variables.
_IMMICH = r"""
RUN printf '%s\n' '#!/bin/sh' "echo \"include '$PGDATA/postgresql.conf'\" >/etc/own.conf" \
    'export POSTGRES_USER=$DB_USERNAME POSTGRES_DB=$DB_DATABASE_NAME' \
    'POSTGRES_PASSWORD=${POSTGRES_PASSWORD:-$DB_PASSWORD} exec docker-entrypoint.sh "$@"' \
    >/own-entrypoint.sh && chmod 755 /own-entrypoint.sh
ENTRYPOINT ["/own-entrypoint.sh"]
CMD ["postgres", "-c", "config_file=/etc/own.conf"]
"""
# The extension's default is an empty version, into which no dump loads.
_NEWER_TIMESCALE = r"""
RUN cd /usr/share/postgresql/17/extension \
 && sed -i "s/^default_version.*/default_version = '99.0.0'/" timescaledb.control \
 && touch timescaledb--99.0.0.sql
"""


def _from_debian(
    cluster: Cluster, host: str, *, name: str, major: int, packages: str, suite: str
) -> None:
    root = debian_archive(f"postgresql-{major},{packages},busybox-static", suite)
    path = f"/usr/lib/postgresql/{major}/bin:/usr/sbin:/usr/bin:/bin:/sbin"
    changes = (f"ENV PATH={path} PG_MAJOR={major} PGDATA={DATA}", 'CMD ["postgres"]')
    images.import_image(cluster, host, name, root, images._POSTGRES, changes, _OFFICIAL)


def _packaged(name: str, major: int, packages: str, suite: str, **keys) -> Engine:
    return POSTGRES._replace(
        import_image=partial(
            _from_debian, name=name, major=major, packages=packages, suite=suite
        ),
        service={**POSTGRES.service, "image": name, **keys},
    )


def derived(base: Engine, name: str, steps: str, login: str = "-U postgres", **keys) -> Engine:
    def build(cluster: Cluster, host: str) -> None:
        base.import_image(cluster, host)
        dockerfile = f"FROM {base.service['image']}\n{steps}"
        cluster.docker(host, "build", "-t", name, "-", stdin=dockerfile)

    return base._replace(
        import_image=build,
        service={**base.service, "image": name, **keys},
        client=f"psql -h 127.0.0.1 {login} -qAtc",
    )


def official(major: int, user: str = "postgres") -> Engine:
    """Return an engine that has its data at the same path in all versions."""
    name = f"postgres:{major}"
    env = {"POSTGRES_PASSWORD": "secret", "POSTGRES_USER": user, "PGDATA": DATA}
    return POSTGRES._replace(
        import_image=partial(images.import_postgres, name=name),
        service={"image": name, "environment": env},
        client=f"psql -h 127.0.0.1 -U {user} -d postgres -qAtc",
    )


PATRONI = derived(
    _packaged("patroni-packages:3", 15, "patroni,python3-etcd,etcd-server", "bookworm"),
    "patroni:3",
    f"RUN mkdir -p {DATA} /var/run/postgresql && chown postgres {DATA} /var/run/postgresql\n"
    "USER postgres",
    "-d 'user=admin password=admin-word dbname=postgres'",
)
TIMESCALE = _packaged(
    "timescaledb:2",
    17,
    "postgresql-17-timescaledb,base-files",
    "trixie",
    command=["postgres", "-c", "shared_preload_libraries=timescaledb"],
)
NEWER_TIMESCALE = derived(TIMESCALE, "timescaledb:99", _NEWER_TIMESCALE)
WITHOUT_OLD_HSTORE = derived(
    POSTGRES,
    "postgres:pruned",
    f"RUN cd {_EXTENSIONS} && mv hstore--1.4.sql hstore--1.8.sql && rm hstore--*--*",
)
SUPABASE = derived(
    POSTGRES,
    "supabase/postgres:15",
    _SUPABASE,
    "-U supabase_admin -d postgres",
    environment={"POSTGRES_PASSWORD": "secret"},
)
IMMICH = derived(
    POSTGRES,
    "immich-app/postgres:15",
    _IMMICH,
    "-U photos -d immich",
    environment={"DB_USERNAME": "photos", "DB_PASSWORD": "word", "DB_DATABASE_NAME": "immich"},
)
