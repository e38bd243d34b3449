"""A member keeps its minor version of etcd until the store format is raised."""

from pathlib import Path

import pytest

from shoal.common.host.config import HostConfig
from shoal.common.host.etcd_programs import choose_etcd

PROGRAMS = {
    "3.5/etcd": "echo etcd Version: 3.5.16",
    "3.6/etcd": "echo etcd Version: 3.6.1",
    "debian-12": "echo etcd Version: 3.4.23",
    "debian-13": "echo etcd Version: 3.5.2",
    "debian-testing": "echo etcd Version: 3.5.33",
    "silent": "exit 1",
}


@pytest.fixture
def bundle(tmp_path: Path) -> Path:
    for name, script in PROGRAMS.items():
        program = tmp_path / name
        program.parent.mkdir(exist_ok=True)
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)
    return tmp_path


@pytest.mark.parametrize(
    ("previous", "minimum", "chosen"),
    [
        ("", (), "3.6/etcd"),
        ("debian-12", (), "debian-12"),
        ("debian-12", (3, 5), "3.5/etcd"),
        ("debian-13", (), "3.5/etcd"),
        ("debian-testing", (), "debian-testing"),
        ("debian-testing", (3, 6), "3.6/etcd"),
        ("3.5/etcd", (), "3.5/etcd"),
        ("3.6/etcd", (3, 5), "3.6/etcd"),
        ("removed", (), "3.5/etcd"),
        ("silent", (), "silent"),
    ],
)
def test_etcd_binary_depends_on_previous_and_minimum_version(
    bundle: Path, previous: str, minimum: tuple[int, ...], chosen: str
) -> None:
    found = choose_etcd(HostConfig(), previous and str(bundle / previous), minimum, bundle)
    assert found.path == str(bundle / chosen)


def test_configured_etcd_binary_takes_precedence(bundle: Path) -> None:
    own = str(bundle / "debian-12")
    assert choose_etcd(HostConfig(etcd=own), bundle=bundle) == (own, (3, 4))
