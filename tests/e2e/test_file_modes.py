"""Mounted files keep the owners and modes that real programs demand."""

import json
import os
import subprocess
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.images.database_images import POSTGRES_17, import_postgres
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

USES_TLS = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"


@pytest.fixture(scope="module")
def node():
    found = Cluster(f"fm{os.getpid() % 100000}")
    try:
        found.up(1, 0)
        import_postgres(found, "m1", POSTGRES_17)
        yield found
    finally:
        found.sandbox("down")


def new_key(folder: Path, owner: tuple[int, int], mode: int) -> None:
    words = "req -x509 -nodes -newkey rsa:2048 -subj /CN=db -keyout key -out crt"
    subprocess.run(["openssl", *words.split()], cwd=folder, check=True, capture_output=True)
    os.chown(folder / "key", *owner)
    (folder / "key").chmod(mode)


def deploy(node: Cluster, app: str, folder: Path, document: dict) -> str:
    (file := folder / "compose.yaml").write_text(json.dumps(document))
    return shoal(node, "m1", "deploy", "--yes", f"--name={app}", "-f", str(file))


@pytest.mark.parametrize(
    ("app", "mount", "owner", "mode"),
    [
        ("bound", {"volumes": ["./key:/key:ro"]}, (999, 999), 0o600),
        ("secret", {"secrets": [{"source": "key", "target": "/key"}]}, (0, 999), 0o640),
    ],
)
def test_postgres_serves_tls_also_with_a_key_from_another_user(
    node: Cluster, tmp_path: Path, app: str, mount: dict, owner: tuple[int, int], mode: int
) -> None:
    db = {
        "image": POSTGRES_17,
        "pull_policy": "never",
        "command": "-c ssl=on -c ssl_cert_file=/crt -c ssl_key_file=/key",
        "environment": {"POSTGRES_HOST_AUTH_METHOD": "trust", "LEVEL": "${LEVEL:-1}"},
        "configs": ["crt"],
    }
    document = {
        "services": {"db": db | mount},
        "secrets": {"key": {"file": "key"}},
        "configs": {"crt": {"file": "crt"}},
    }

    def check_tls() -> None:
        words = ("psql", "host=127.0.0.1 user=postgres sslmode=require", "-Atc", USES_TLS)
        (container,) = node.docker("m1", "ps", "-q", f"--filter=name={app}_db.").split()
        ask = partial(node.docker, "m1", "exec", container, *words, check=False)
        eventually(ask, lambda answer: answer.strip() == "t")

    new_key(tmp_path, owner, mode)
    deploy(node, app, tmp_path, document)
    check_tls()
    os.chown(tmp_path / "key", 1000, 1000)
    assert "No changes" in deploy(node, app, tmp_path, document)
    new_key(tmp_path, (1000, 1000), 0o600)
    assert f"keeps the owner {owner[0]}:{owner[1]}" in deploy(node, app, tmp_path, document)
    check_tls()
    shoal(node, "m1", "env", "set", "LEVEL=2", "--app", app)
    check_tls()
    shoal(node, "m1", "rollback", app, "--yes")
    check_tls()
    node.docker("m1", "stack", "rm", app)


def test_script_runs_with_an_empty_secret_and_a_directory(
    node: Cluster, tmp_path: Path
) -> None:
    script = "#!/bin/sh\ncd /run/secrets; wc -c <none; cat tls/a tls/old/b\n"
    write_files(tmp_path, {"show": script, "none": "", "tls/a": "A", "tls/old/b": "B"})
    (tmp_path / "show").chmod(0o755)
    web = {"image": POSTGRES_17, "pull_policy": "never", "command": "sleep 9999", "init": True}
    document = {
        "services": {"web": web | {"configs": ["show"], "secrets": ["none", "tls"]}},
        "secrets": {"none": {"file": "none"}, "tls": {"file": "tls"}},
        "configs": {"show": {"file": "show"}},
    }
    deploy(node, "script", tmp_path, document)
    assert shoal(node, "m1", "exec", "-T", "script/web", "/show").split() == ["0", "AB"]
    assert "No changes" in deploy(node, "script", tmp_path, document)
