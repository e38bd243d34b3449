"""A host's first start with this version depends on what the other nodes still run."""

import json
import ssl
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from shoal import __version__
from shoal.common.cluster.release_check import check_release
from shoal.common.host.config import HostConfig
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import IdentityStore
from shoal.common.pki.tls import server_context_of
from shoal.common.this_release import WAYS_TO_UPGRADE
from shoal.model.errors import FailedPrecondition
from shoal.model.releases import Format
from tests.unit.shoal.common.trusted import Trust

TRUST = Trust()


@contextmanager
def agent(version: str):
    """Serve `/version` as the node `other`; an agent without a version refuses the caller."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(200 if version else 403)
            self.end_headers()
            self.wfile.write(json.dumps({"GitCommit": f"shoal-{version}"}).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        context = server_context_of(TRUST.identity("other"), ssl.CERT_REQUIRED)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()


def start(state, port: int, last: str, role=Role.MANAGER, other=Role.MANAGER) -> None:
    IdentityStore(state / "identity").save(TRUST.identity("me", role))
    peer = {"node_id": "other", "address": "127.0.0.1", "subnet": "10.128.1.0/24"}
    manager = {"node_id": "other", "address": "127.0.0.1:2377", "hostname": "m2"}
    managers = [manager] if other is Role.MANAGER else []
    assignments = {"mesh": {"peers": [peer]}, "managers": {"managers": managers}}
    (state / "agent.json").write_text(json.dumps({"assignments": assignments}))
    if last != "0.1.0":
        (state / "release.json").write_text(json.dumps({"version": last}))
    config = HostConfig(state=str(state), run=str(state), agent_port=port, address="127.0.0.1")
    check_release(config, newest=Format())


@pytest.mark.parametrize("last", ["0.1.0", "0.7.0", "0.8.0"])
@pytest.mark.parametrize(("other", "name"), [(Role.MANAGER, "m2"), (Role.WORKER, "127.0.0.1")])
def test_manager_is_refused_until_the_old_node_has_stopped(tmp_path, last, other, name) -> None:
    with agent("0.7.0") as port, pytest.raises(FailedPrecondition) as refusal:
        start(tmp_path, port, last, other=other)
    assert str(refusal.value).endswith(f"on {name} (0.7.0): {WAYS_TO_UPGRADE}")
    start(tmp_path, port, last, other=other)


def test_worker_skips_versions_only_if_its_managers_tell_this_version(tmp_path) -> None:
    with agent("") as port:
        start(tmp_path, port, "0.8.0", Role.WORKER)
        with pytest.raises(FailedPrecondition, match=r"m2 \(an older version\)"):
            start(tmp_path, port, "0.7.0", Role.WORKER)
    with agent(__version__) as port:
        start(tmp_path, port, "0.7.0", Role.WORKER)


def test_worker_ignores_other_old_workers(tmp_path) -> None:
    with agent("0.7.0") as port:
        start(tmp_path, port, "0.7.0", Role.WORKER, other=Role.WORKER)
        with pytest.raises(FailedPrecondition, match="too far"):
            start(tmp_path, port, "0.7.0", Role.MANAGER, other=Role.WORKER)


def test_later_start_asks_nobody(tmp_path) -> None:
    with agent("0.7.0") as port:
        start(tmp_path, port, __version__)
        with pytest.raises(FailedPrecondition, match="too far"):
            start(tmp_path, port, "0.8.0")
