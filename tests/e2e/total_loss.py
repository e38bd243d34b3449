"""A cluster with three apps that is lost, together with its laptop; for a test and a benchmark.

    shop    PostgreSQL in a named volume
    blog    MariaDB in its image's anonymous volume
    wiki    plain files, and a file and a folder of the project, both read-only

Each app has a built image, a stored variable, a secret and a domain. Its page `/` shows the
variable, the secret and some of its data, and `/cgi-bin/digest` a checksum of all its data.
"""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.e2e.backup_client import PASSPHRASE
from tests.e2e.images.database_images import MARIADB, POSTGRES, import_mariadb, import_postgres
from tests.e2e.mesh_cluster import MeshCluster, running_mesh
from tests.e2e.ssh_hosts import Laptop, ssh_hosts
from tests.integration.s3_server import KEYS, s3_server
from tests.polling import eventually
from tests.project_files import write_files
from tests.tools import tool

APPS = ("shop", "blog", "wiki")
OLD_HOSTS, NEW_HOSTS = ("w1", "w2", "w3"), ("m1", "m2")
PASSWORDS = {app: f"secret-of-{app}" for app in APPS}
PLACE = "s3://bucket/shoal"
_LONGEST_COMMAND_SECONDS = 3600

_WITH_CLIENT = """FROM {image} AS server
RUN mkdir -p /client/bin && cp $(which {client}) /client/bin && \\
    cp -L --parents $(LD_TRACE_LOADED_OBJECTS=1 {client} | grep -o '/[^ ]*') /client
FROM busybox
COPY --from=server /client /
"""
_WEB = """COPY cgi-bin /www/cgi-bin
RUN chmod +x /www/cgi-bin/*
EXPOSE 8000
CMD ["httpd", "-f", "-p", "8000", "-h", "/www"]
"""
_SCRIPT = """#!/bin/sh -e
password=$(cat /run/secrets/password)
postgres() { PGPASSWORD=$password psql -h db -U postgres -qAtc "$1"; }
maria() { MYSQL_PWD=$password mariadb -h db -u blog -Ne "$1" blog; }
printf 'Content-Type: text/plain\\r\\n\\r\\n'
"""


@dataclass(frozen=True)
class _App:
    """An app's web service, and what else is in its Compose file.

    `first`, `digest` and `add` are shell commands. `add` stores about `$QUERY_STRING` kB more.
    """

    base: str
    first: str
    digest: str
    add: str
    db: Mapping[str, Any] | None = None
    mounts: tuple[str, ...] = ()


_PROJECTS = {
    "shop": _App(
        base=_WITH_CLIENT.format(image=POSTGRES, client="psql"),
        first="postgres 'SELECT left(body, 32) FROM t WHERE id = 1'",
        digest="postgres 'SELECT count(*), sum(hashtext(id || body)) FROM t'",
        add='''postgres "CREATE TABLE IF NOT EXISTS t (id serial PRIMARY KEY, body text);
            INSERT INTO t (body) SELECT (SELECT string_agg(md5(random()::text), '')
            FROM generate_series(1, 31) WHERE n = n)
            FROM generate_series(1, $QUERY_STRING) n"''',
        db={
            "image": POSTGRES,
            "environment": {"POSTGRES_PASSWORD_FILE": "/run/secrets/password"},
            "volumes": ["data:/var/lib/postgresql/data"],
        },
    ),
    "blog": _App(
        base=_WITH_CLIENT.format(image=MARIADB, client="mariadb"),
        first="maria 'SELECT LEFT(body, 32) FROM t WHERE id = 1'",
        digest="maria 'SELECT COUNT(*), SUM(CRC32(CONCAT(id, body))) FROM t'",
        add='''maria "CREATE TABLE IF NOT EXISTS t (id SERIAL PRIMARY KEY, body TEXT);
            INSERT INTO t (body) SELECT HEX(RANDOM_BYTES(496)) FROM seq_1_to_$QUERY_STRING"''',
        db={
            "image": MARIADB,
            "environment": {
                "MARIADB_ROOT_PASSWORD_FILE": "/run/secrets/password",
                "MARIADB_PASSWORD_FILE": "/run/secrets/password",
                "MARIADB_USER": "blog",
                "MARIADB_DATABASE": "blog",
            },
        },
    ),
    "wiki": _App(
        base="FROM busybox\n",
        first="cat /etc/motto /theme/style.css; md5sum /data/1/1",
        digest="find /data -type f | sort | xargs md5sum | md5sum",
        add="""folder=/data/$(($(ls /data | wc -l) + 1)); mkdir $folder; cd $folder
            for n in $(seq 1 100 $QUERY_STRING); do head -c 100000 /dev/urandom >$n; done""",
        mounts=("data:/data", "./motto:/etc/motto:ro", "./theme:/theme:ro"),
    ),
}


@dataclass
class Site:
    """Hosts, a laptop, and the storage, which serves the directory `stored` as `PLACE`."""

    hosts: MeshCluster
    laptop: Laptop
    endpoint: str
    stored: Path
    root_certificate: str = ""

    @property
    def keys(self) -> dict[str, str]:
        """The variables that are all that the user still has after the loss."""
        return {
            "SHOAL_BACKUP_PASSPHRASE": PASSPHRASE,
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_ACCESS_KEY_ID": KEYS.access_key,
            "AWS_SECRET_ACCESS_KEY": KEYS.secret_key,
        }

    def shoal(self, *words: str, cwd: Path | None = None) -> str:
        """Run `shoal` on the laptop, which must succeed; return its errors and its output."""
        done = self.laptop.run("shoal", *words, cwd=cwd, **self.keys)
        sys.stderr.write(f"$ shoal {' '.join(words)}\n{done.stderr}{done.stdout}\n")
        assert done.returncode == 0, done.stderr + done.stdout
        return done.stderr + done.stdout

    def output(self, *words: str) -> str:
        """Return what a command prints, whatever it says about the cluster's health."""
        done = self.laptop.run("shoal", *words, **self.keys)
        sys.stderr.write(f"$ shoal {' '.join(words)}\n{done.stderr}{done.stdout}\n")
        return done.stdout or done.stderr

    def visit(self, host: str, app: str, path: str = "/") -> str:
        """Return a page, or why there is none; trust only the CA of the lost cluster."""
        command = ["curl", "-sS", "--noproxy", "*", "--cacert", "/dev/stdin"]
        command += ["--connect-to", f"::{self.hosts.plan.host(host).address}:"]
        command += ["-m", "10" if path == "/" else str(_LONGEST_COMMAND_SECONDS)]
        done = subprocess.run(
            [*command, f"https://{app}.example.com{path}"],
            input=self.root_certificate,
            capture_output=True,
            text=True,
            check=False,
        )
        return done.stdout + done.stderr

    def pages(self, host: str, path: str = "/") -> dict[str, str]:
        return {app: self.visit(host, app, path) for app in APPS}

    def await_pages(self, host: str, wanted: Mapping[str, str]) -> None:
        """Wait for the databases, which have no health check that a command could wait for."""
        eventually(partial(self.pages, host), lambda pages: pages == wanted)

    def digests(self, host: str) -> dict[str, str]:
        return self.pages(host, "/cgi-bin/digest")

    def add(self, host: str, app: str, kilobytes: int) -> None:
        """Let an app store more data, as soon as its database accepts it."""
        ask = partial(self.visit, host, app, f"/cgi-bin/add?{kilobytes}")
        eventually(ask, lambda page: page.endswith("done\n"), seconds=180, pause=0.5)


@dataclass(frozen=True)
class Lost:
    """What the apps answered at the last backup, and the IDs of the databases' images."""

    pages: Mapping[str, str]
    digests: Mapping[str, str]
    image_ids: Mapping[str, str]


@contextmanager
def total_loss(
    kilobytes: int,
    bare_hosts: int = len(NEW_HOSTS),
    before_loss: Callable[[Site, ExitStack], None] = lambda *_: None,
) -> Iterator[tuple[Site, Lost]]:
    """Run the apps on `OLD_HOSTS` with this much data each, back them up, and cut the power.

    The site has a new laptop, and the hosts m1, m2 and so on, which are in no cluster.
    `before_loss` may add to the cluster, and put servers that outlast it on the stack.
    """
    tool("restic"), tool("traefik")
    with ExitStack() as stack:
        hosts = stack.enter_context(running_mesh(bare_hosts, len(OLD_HOSTS), bare=True))
        storage = Path(stack.enter_context(TemporaryDirectory(prefix="shoal-storage-")))
        endpoint = stack.enter_context(s3_server(storage, hosts.machine_address)).endpoint
        with ssh_hosts(hosts.plan) as laptop:
            site = Site(hosts, laptop, endpoint, storage / PLACE.removeprefix("s3://"))
            lost = _run_and_back_up(site, kilobytes)
            before_loss(site, stack)
        site.laptop = stack.enter_context(ssh_hosts(hosts.plan))
        hosts.on_all("kill", OLD_HOSTS)
        yield site, lost


def _run_and_back_up(site: Site, kilobytes: int) -> Lost:
    first = OLD_HOSTS[0]
    site.shoal("cluster", "create", *OLD_HOSTS)
    import_postgres(site.hosts, first)
    import_mariadb(site.hosts, first)
    for app in APPS:
        project = site.laptop.home / app
        write_files(project, _project_files(app))
        site.shoal("env", "set", f"GREETING=hello from {app}", cwd=project)
        site.shoal("secret", "set", f"password={PASSWORDS[app]}", cwd=project)
        site.shoal("deploy", cwd=project)
    site.shoal("domain", "add", "wiki.example.com", "--app", "wiki")
    site.root_certificate = site.laptop.run("shoal", "ingress", "ca").stdout
    for app in APPS:
        site.add(first, app, kilobytes)
    inspect = partial(site.hosts.docker, first, "image", "inspect", "--format={{.Id}}")
    image_ids = {image: inspect(image) for image in (POSTGRES, MARIADB)}
    lost = Lost(site.pages(first), site.digests(first), image_ids)
    assert all(page.endswith("done\n") for page in lost.pages.values()), lost
    assert all(page.endswith("done\n") for page in lost.digests.values()), lost
    site.shoal("backup", "schedule", "@yearly", "--to", PLACE, "--volumes")
    return lost


def _project_files(name: str) -> dict[str, str]:
    app = _PROJECTS[name]
    web: dict[str, Any] = {"build": "web", "init": True, "secrets": ["password"]}
    web |= {"environment": {"GREETING": "${GREETING}"}, "volumes": app.mounts}
    services = {"web": web}
    if app.db:
        web["x-shoal-domain"] = f"{name}.example.com"
        services["db"] = {**app.db, "pull_policy": "never", "secrets": ["password"]}
    project = {
        "services": services,
        "volumes": {"data": {}} if any(s.get("volumes") for s in services.values()) else {},
    }
    scripts = {
        "index.cgi": f'echo "$GREETING, $password"; {app.first}',
        "digest": app.digest,
        "add": app.add,
    }
    return {
        "compose.yaml": json.dumps(project),
        "motto": "from the project\n",
        "theme/style.css": "p { color: teal }\n",
        "web/Dockerfile": app.base + _WEB,
        **{f"web/cgi-bin/{n}": f"{_SCRIPT}{text}\necho done\n" for n, text in scripts.items()},
    }
