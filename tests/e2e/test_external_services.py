"""Shoal against an S3 store, a registry, a chat service and an OIDC provider."""

import json
import ssl
from pathlib import Path

import pytest

from shoal.model.cluster_backups import Destination
from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.host_registry import registry_on
from tests.integration.access.oidc_provider import oidc_provider
from tests.integration.test_s3_storage import KEYS, bucket
from tests.servers.http_receiver import http_receiver
from tests.servers.tls_authority import TlsAuthority

__all__ = ["bucket"]

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


@pytest.mark.slow
def test_volume_is_backed_up_to_s3_in_parts(
    cluster: Cluster, bucket: Destination, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", KEYS.access_key)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", KEYS.secret_key)
    monkeypatch.setenv("AWS_ENDPOINT_URL", bucket.endpoint)

    def run(volume: str, script: str) -> str:
        return cluster.docker(
            "w1", "run", "--rm", f"-v{volume}:/v", "busybox", "sh", "-c", script
        )

    try:
        checksum = run("s3-from", "head -c 9000000 /dev/urandom >/v/f; md5sum /v/f")
        shoal(cluster, "w1", "volume", "backup", "s3-from", "s3://bucket/file")
        shoal(cluster, "w1", "volume", "restore", "s3-to", "s3://bucket/file")
        assert run("s3-to", "md5sum /v/f") == checksum
    finally:
        cluster.docker("w1", "volume", "rm", "-f", "s3-from", "s3-to")


def test_push_mounts_layers_from_another_repository(cluster: Cluster, tmp_path: Path) -> None:
    with registry_on(cluster, "w1", tmp_path, port=5007) as registry:
        base, app = f"{registry}/base", f"{registry}/app"
        container = cluster.docker("w1", "create", "busybox", "true")
        cluster.docker("w1", "commit", container, base)
        cluster.docker("w1", "rm", container)
        cluster.docker("w1", "tag", base, app)
        try:
            assert "Pushed" in cluster.docker("w1", "push", base)
            assert "Mounted from base" in cluster.docker("w1", "push", app)
        finally:
            cluster.docker("w1", "rmi", base, app)


def test_telegram_channel_shows_the_receivers_error(cluster: Cluster) -> None:
    with http_receiver(cluster.machine_address) as server:
        server.status, server.body = 400, b'{"ok": false, "description": "chat not found"}'
        shoal(
            cluster, "m1", "alerts", "add", "telegram", f"{server.url}/bot1:a", "--to", "-100"
        )
        try:
            assert "chat not found" in shoal(
                cluster, "m1", "alerts", "test", "telegram", status=1
            )
        finally:
            shoal(cluster, "m1", "alerts", "rm", "telegram")
    assert json.loads(server.requests[0].body)["chat_id"] == "-100"


def test_trust_email_is_stored_until_the_provider_is_replaced(
    cluster: Cluster, tmp_path: Path
) -> None:
    authority, tls = TlsAuthority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*authority.sign("provider", address=cluster.machine_address))
    with oidc_provider(cluster.machine_address, tls) as provider:
        configure = ("access", "oidc", f"--issuer={provider.url}", f"--ca={authority.file}")
        roles = ("--client-id=shoal", "--admin=alice@example.com")
        try:
            assert "has not verified" in shoal(
                cluster, "m1", *configure, *roles, "--trust-email"
            )
            assert "has not verified" not in shoal(cluster, "m2", *configure, *roles)
        finally:
            shoal(cluster, "m1", "access", "oidc", "off")
