"""From zero to production with `shoal` alone: a laptop, three bare hosts with sshd, and S3.

Pebble stands in for Let's Encrypt. With `--rewrite-manual`, output that differs is written into
the page.
"""

from contextlib import closing
from pathlib import Path

import pytest

from tests.e2e.images.database_images import import_postgres
from tests.e2e.manual.following import follow
from tests.e2e.manual.images import load_small_images
from tests.e2e.manual.pages import TUTORIAL
from tests.e2e.manual.terminal import LaptopTerminal
from tests.e2e.mesh_cluster import running_mesh
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts
from tests.integration.s3_server import KEYS, s3_server
from tests.servers.acme_server import Pebble
from tests.servers.http_receiver import http_receiver
from tests.tools import tool

pytestmark = [pytest.mark.root, needs_ssh_hosts, pytest.mark.timeout(1200)]


def use_authority(terminal: LaptopTerminal, pebble: Pebble, root: Path) -> None:
    """Start Pebble, make curl trust it, and give its flags to the tutorial's hidden step."""
    pebble.start()
    root.write_text(pebble.root())
    flags = f"--acme-directory={pebble.directory} --acme-ca={pebble.ca_file}"
    assert terminal.run(f"export TEST_AUTHORITY='{flags}' CURL_CA_BUNDLE={root}") == (0, "")


def test_tutorial_runs_with_shoal_alone(tmp_path, pytestconfig):
    tool("traefik")
    with (
        running_mesh(3, 1, bare=True) as hosts,
        ssh_hosts(hosts.plan) as laptop,
        s3_server(tmp_path, hosts.machine_address) as s3,
        http_receiver(hosts.machine_address) as ntfy,
        closing(
            Pebble(tmp_path, hosts.machine_address, hosts.hosts["m1"]["address"], 80)
        ) as ca,
    ):
        load_small_images(hosts)
        import_postgres(hosts, "m1")
        terminal = LaptopTerminal(hosts, laptop)
        terminal.real_values |= {
            "https://s3.example.com": s3.endpoint,
            "s3://backups": "s3://bucket",
            "ID=your-key-id": f"ID={KEYS.access_key}",
            "KEY=your-secret-key": f"KEY={KEYS.secret_key}",
            "https://ntfy.example.com": ntfy.url,
            "@hourly": "@yearly",  # no backup may come between the DROP TABLE and the restore
            "all data in 7 days": "all data in 2557 days",  # a check follows each backup
        }
        use_authority(terminal, ca, tmp_path / "root.pem")

        follow([TUTORIAL], terminal, pytestconfig)

        assert (tmp_path / "bucket/shoal/volumes/notes_data/config").exists()
        assert ntfy.requests
        web = hosts.call("m1", "/services/notes_web")["Spec"]["TaskTemplate"]["ContainerSpec"]
        assert "MAIL_FROM=notes@example.com" in web["Env"]
        assert terminal.run("curl -fs -o /dev/null https://notes.example.com") == (0, "")
