"""One command brings an app into another cluster, without its project."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.model.apps.files.project_binds import MAX_KEPT_UNTRACKED_BYTES
from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.images.database_images import POSTGRES, import_postgres
from tests.integration.s3_server import KEYS, s3_server
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(900)]

DOCKERFILE = """FROM scratch
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "-s", "/bin"]
"""
COMPOSE = """name: shop
services:
  db:
    build: .
    init: true
    command: sh -c 'test -e /db/rows || echo empty > /db/rows; sleep 9999'
    volumes: [db:/db]
    deploy:
      labels:
        shoal.backup.dump: cat /db/rows
        shoal.backup.restore: cat > /db/rows
  web:
    build: .
    init: true
    depends_on: [db]
    command: sh -c 'cat /cache/note > /seen; httpd -f -p 80 -h /www'
    environment: {PASSWORD: "${PASSWORD}"}
    ports: ["8080:80"]
    secrets: [key]
    volumes:
      - ./www:/www:ro
      - ./site.conf:/site.conf:ro
      - ./uploads:/uploads
      - ./large:/large
      - /cache
  mail:
    build: .
    command: "true"
    deploy: {mode: replicated-job, labels: {shoal.job.schedule: "* * * * *"}}
volumes: {db: {}}
secrets: {key: {file: key.txt}}
"""
FILES = {
    "Dockerfile": DOCKERFILE,
    "compose.yaml": COMPOSE,
    "www/index.html": "from the project",
    "uploads/seed": "seed ",
    "large/file": "x" * (MAX_KEPT_UNTRACKED_BYTES + 1),  # in no image of the backups
    "site.conf": "conf ",
    "key.txt": "s3cret ",
}
SHOW = "cat /site.conf /run/secrets/key /uploads/seed /uploads/photo /seen; echo -n $PASSWORD"


@pytest.fixture
def hosts() -> Iterator[Cluster]:
    tool("restic")
    found = Cluster(f"d{os.getpid() % 100000}")
    try:
        found.up(2, 0, "--bare")
        for host in ("m1", "m2"):
            found.docker(
                host, "swarm", "init", "--advertise-addr", found.hosts[host]["address"]
            )
        yield found
    finally:
        found.sandbox("down")


def test_app_is_restored_into_another_cluster_and_after_its_removal(
    hosts: Cluster, tmp_path: Path
) -> None:
    project, place = tmp_path / "shop", str(tmp_path / "backups")
    for name, text in FILES.items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    shutil.copy(tool("busybox"), project)

    def inside(host: str, service: str, script: str) -> str:
        container = container_of(hosts, host, f"shop_{service}")
        return hosts.docker(host, "exec", container, "sh", "-c", script).strip()

    def check(host: str) -> None:
        assert inside(host, "web", SHOW) == "conf s3cret seed photo note hunter2"
        assert inside(host, "db", "cat /db/rows") == "101 rows"
        assert inside(host, "web", "wc -c < /large/file") == str(len(FILES["large/file"]))
        eventually(lambda: hosts.get(host, 8080), lambda page: page == "from the project")

    setting = ("env", "set", "-H", hosts.hosts["m1"]["docker_host"], "-a", "shop")
    subprocess.run([*hosts.shoal, *setting, "PASSWORD=hunter2"], check=True, timeout=60)
    shoal(hosts, "m1", "deploy", "-f", str(project / "compose.yaml"))
    inside("m1", "db", "echo 101 rows > /db/rows")
    inside("m1", "web", "echo -n 'photo ' > /uploads/photo; echo -n 'note ' > /cache/note")
    shoal(hosts, "m1", "backup", "schedule", "@yearly", "--to", place, "--volumes")
    shoal(hosts, "m1", "app", "backup", "shop")
    shutil.rmtree(project)
    (repository,) = Path(place).glob("apps/*")
    assert len(list(repository.glob("snapshots/*"))) == 2  # the images, and one definition
    assert len(list(repository.glob("keys/*"))) == 1  # that of the passphrase

    restore = ("app", "restore", "shop", "--from", place)
    assert f"--deploy --from {place}" in shoal(hosts, "m2", *restore, "--dry-run")
    said = shoal(hosts, "m2", *restore, "--deploy", "--yes")
    check("m2")
    assert "shoal app start shop/mail" in said
    assert not hosts.tasks("m2", "shop_mail")
    said += shoal(hosts, "m2", "audit")
    assert "hunter2" not in said
    assert "s3cret" not in said

    shoal(hosts, "m1", "rm", "shop", "--yes")
    shoal(hosts, "m1", "app", "restore", "shop", "--deploy", "--yes")
    check("m1")


DATABASE = f"""name: shop
services:
  db:
    image: {POSTGRES}
    environment: {{POSTGRES_PASSWORD: hunter2}}
    volumes: [db:/var/lib/postgresql/data]
    healthcheck: {{test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 60s}}
  migrate:
    image: {POSTGRES}
    command: psql postgres://postgres:hunter2@db -c 'SQL'
    restart: "no"
    depends_on: {{db: {{condition: service_healthy}}}}
volumes: {{db: {{}}}}
"""


def test_database_is_restored_from_s3_after_a_failed_migration(
    hosts: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import_postgres(hosts, "m1")
    file, place = tmp_path / "compose.yaml", "s3://bucket/shoal"
    migration = "create table if not exists runs (); insert into runs default values"
    for sql, status in ((migration, 0), ("wrong", 1)):
        file.write_text(DATABASE.replace("SQL", sql))
        shoal(hosts, "m1", "deploy", "-f", str(file), status=status)
    with s3_server(tmp_path, hosts.machine_address) as bucket:
        monkeypatch.setenv("AWS_ENDPOINT_URL", bucket.endpoint)
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEYS.access_key)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", KEYS.secret_key)
        shoal(hosts, "m1", "backup", "schedule", "@yearly", "--to", place, "--volumes")
        shoal(hosts, "m2", "app", "restore", "shop", "--from", place, "--deploy", "--yes")
    count = ("psql", "-U", "postgres", "-Atc", "select count(*) from runs")
    assert shoal(hosts, "m2", "exec", "shop/db", "--", *count).strip() == "2"
