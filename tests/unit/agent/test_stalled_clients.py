"""Which idle clients of Traefik are dropped, and which may be awaiting a response."""

from ipaddress import ip_address

import pytest

from agent.ingress.stalled_clients import multiplexed_servers, stalled_clients
from agent.ingress.traefik_config import LONG_UPLOAD_FLAGS, flags_with
from agent.network.connections.tcp_activity import Connection
from shoal.model.ingress.delivery import Routing


def connection(
    sent_ago: float, received_ago: float, *, inbound: bool = True, received: int = 100
) -> Connection:
    return Connection(
        key=(0, b""),
        is_inbound=inbound,
        peer=ip_address("192.0.2.7"),
        peer_port=80,
        sent_ago=sent_ago,
        received_ago=received_ago,
        received=received,
    )


def task(sent_ago: float) -> Connection:
    return connection(sent_ago, 0, inbound=False)


@pytest.mark.parametrize(
    ("client", "tasks", "is_dropped"),
    [
        pytest.param(connection(900, 1), [], False, id="slow upload"),
        pytest.param(connection(1, 900), [], False, id="long download"),
        pytest.param(connection(900, 300), [task(295)], False, id="waits for its answer"),
        pytest.param(connection(250, 300), [task(900)], False, id="idle websocket"),
        pytest.param(connection(100, 101), [], False, id="keep-alive"),
        pytest.param(connection(60, 50), [], False, id="short pause in the headers"),
        pytest.param(connection(80, 70), [task(2)], True, id="stalled headers"),
        pytest.param(connection(210, 211), [], True, id="handshake without a request"),
        pytest.param(connection(70, 70, received=0), [task(900)], True, id="sends nothing"),
    ],
)
def test_only_stalled_clients_are_dropped(
    client: Connection, tasks: list[Connection], is_dropped: bool
) -> None:
    assert stalled_clients([client, *tasks], ()) == [client] * is_dropped


def test_idle_client_is_kept_while_http2_task_is_connected() -> None:
    servers = [{"url": "h2c://192.0.2.7:80"}, {"url": "http://192.0.2.8:80"}]
    routing = Routing(http={"services": {"a": {"loadBalancer": {"servers": servers}}}})
    assert multiplexed_servers(routing) == {("192.0.2.7", 80)}
    assert stalled_clients([connection(80, 70), task(2)], multiplexed_servers(routing)) == []


def test_user_timeout_flag_replaces_long_upload_timeout() -> None:
    assert set(LONG_UPLOAD_FLAGS) <= set(flags_with([]))
    own = "--entryPoints.https.transport.respondingTimeouts.readTimeout=30m"
    assert [flag for flag in flags_with([own]) if "readtimeout" in flag.lower()] == [own]
