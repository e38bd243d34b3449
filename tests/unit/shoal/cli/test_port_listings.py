"""Output for people has port ranges, while the API lists each port."""

from manager.api.live.standalone_containers import port_texts
from shoal.cli.apps.listings import addresses
from shoal.model.api.apps.status import ServiceStatus


def test_row_of_a_service_shows_a_range() -> None:
    ports = tuple(f"192.0.2.1:{port}/udp" for port in (3478, *range(49160, 49201)))
    status = ServiceStatus(
        name="turn", id="s", image="i", state="running", running=1, desired=1, ports=ports
    )
    assert addresses([status]) == "192.0.2.1:3478/udp, 192.0.2.1:49160-49200/udp"


def test_row_of_a_container_shows_ranges_on_both_sides() -> None:
    ports = [
        *(
            {"IP": "::", "PublicPort": 8000 + n, "PrivatePort": n, "Type": "tcp"}
            for n in (80, 81)
        ),
        {"IP": "::", "PublicPort": 9000, "PrivatePort": 82, "Type": "tcp"},
        {"PrivatePort": 83, "Type": "tcp"},
    ]
    assert list(port_texts(ports)) == [
        "[::]:8080-8081->80-81/tcp",
        "[::]:9000->82/tcp",
        "83/tcp",
    ]
