"""PostgreSQL's first import outlasts its health check, and is neither killed nor repeated."""

import json
import os

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.examples.example import Example
from tests.e2e.images.database_images import POSTGRES, import_postgres

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]
TABLES = 10
COUNT = "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"
DATABASE = {
    "image": POSTGRES,
    "pull_policy": "never",
    "restart": "always",
    "environment": {"POSTGRES_HOST_AUTH_METHOD": "trust"},
    "healthcheck": {"test": "pg_isready -h 127.0.0.1", "interval": "2s", "retries": 2},
    # The data is in the volume that the image declares.
    "volumes": ["./import.sql:/docker-entrypoint-initdb.d/import.sql:ro"],
}


def test_slow_import_of_postgresql_ends_with_all_tables(images, tmp_path):
    example = Example(Cluster(f"f{os.getpid() % 100000}"), tmp_path / "shop")
    example.folder.mkdir()
    script = "".join(f"CREATE TABLE t{n} (); SELECT pg_sleep(2);\n" for n in range(TABLES))
    (example.folder / "import.sql").write_text(script)
    (example.folder / "compose.yaml").write_text(json.dumps({"services": {"db": DATABASE}}))
    try:
        example.cluster.up(1, 0)
        import_postgres(example.cluster, "m1")
        deploy = example.run(*example.cluster.shoal, "deploy")
        assert deploy.returncode == 0, deploy.stdout
        assert "db | CREATE TABLE" in deploy.stdout
        count = example.shoal("exec", "shop/db", "psql", "-U", "postgres", "-Atc", COUNT)
        assert count.strip() == str(TABLES)
    finally:
        example.cluster.sandbox("down")
