"""Which ports a project without a Compose file publishes."""

import pytest

from shoal.cli.apps.deploy.implied_ports import ports_to_publish


def ports(text: str) -> set[str]:
    return {port if "/" in port else f"{port}/tcp" for port in text.split()}


@pytest.mark.parametrize(
    ("exposed", "expected"),
    [
        ("", ""),
        ("3000 9229", "3000"),
        ("5005 8080", "8080"),
        ("22 80 2019", "80"),
        ("5678", "5678"),
        ("53 53/udp", "53 53/udp"),
        ("8080 161/udp", "8080"),
        ("51820/udp", "51820/udp"),
    ],
)
def test_new_app_publishes_one_port_number(exposed: str, expected: str) -> None:
    assert ports_to_publish(ports(exposed), ()) == ports(expected)


@pytest.mark.parametrize(
    ("published", "exposed", "expected"),
    [
        ("3000 9229", "3000 9229", "3000 9229"),
        ("8080", "8080 3000", "8080"),
        ("3000 9229", "3000", "3000"),
        ("3000", "4000 9229", "4000"),
        ("3000 9000", "4000 9000", "4000 9000"),
    ],
)
def test_existing_app_keeps_its_exposed_ports(
    published: str, exposed: str, expected: str
) -> None:
    assert ports_to_publish(ports(exposed), ports(published)) == ports(expected)
