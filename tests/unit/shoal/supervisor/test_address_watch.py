"""What a host does if its advertised address is missing when it starts."""

from pathlib import Path

import pytest

from shoal.common.cluster.advertise import Advertised, save_choice, with_advertised_addresses
from shoal.common.host.config import HostConfig
from shoal.supervisor.address_watch import AddressWatch, replacement_address

LOST = "192.0.2.7"  # reserved for documentation: no host has it
PUBLIC = "203.0.113.9"


def start(path: Path, setting: str, saved: Advertised | None = None) -> tuple[HostConfig, bool]:
    """Start a host; return the configuration of its daemons and whether it waits."""
    config = HostConfig(state=str(path), address=setting)
    if saved is not None:
        save_choice(config, saved)
    watch = AddressWatch(config)
    return with_advertised_addresses(config), watch.deadline is not None


def test_setting_replaces_an_address_of_an_unknown_interface(tmp_path: Path) -> None:
    config, waits = start(tmp_path, "127.0.0.5", Advertised(address=LOST, port=2477))
    assert (config.address, config.port, waits) == ("127.0.0.5", 2477, False)


def test_present_address_is_kept(tmp_path: Path) -> None:
    config, waits = start(tmp_path, "127.0.0.5", Advertised(address="127.0.0.3"))
    assert (config.address, waits) == ("127.0.0.3", False)


@pytest.mark.parametrize("configured", [None, "127.0.0.5"])
def test_setting_replaces_a_vpn_address_only_after_it_was_changed(
    tmp_path: Path, configured: str | None
) -> None:
    saved = Advertised(address=LOST, interface="vpn9", configured=configured)
    config, waits = start(tmp_path, "127.0.0.5", saved)
    assert (config.address, waits) == (LOST, True)
    config, waits = start(tmp_path, "127.0.0.6")
    assert (config.address, waits) == ("127.0.0.6", False)


def test_mesh_address_is_never_replaced(tmp_path: Path) -> None:
    saved = Advertised(address=LOST, interface="shoal-mesh", configured="")
    config, waits = start(tmp_path, "127.0.0.5", saved)
    assert (config.address, waits) == (LOST, True)


def test_public_address_behind_nat_outlives_a_new_private_one(tmp_path: Path) -> None:
    saved = Advertised(address=PUBLIC, local_address=LOST, listen_address=LOST, configured="")
    config, _ = start(tmp_path, "127.0.0.5", saved)
    assert config.address == PUBLIC
    assert config.own_address == config.listen_address == "127.0.0.5"


def test_address_assumed_to_be_nat_is_used_once_the_host_has_it(tmp_path: Path) -> None:
    saved = Advertised(address="127.0.0.3", local_address="127.0.0.5")
    config, _ = start(tmp_path, "127.0.0.5", saved)
    assert (config.own_address, config.local_address) == ("127.0.0.3", "")


@pytest.mark.parametrize(
    ("interfaces", "address"),
    [
        ({"eth0": ("10.0.0.8",), "eth1": ("10.1.0.8",)}, "10.0.0.8"),
        ({"eth0": ("10.9.9.9", "10.0.0.8", "fd00::8")}, "10.0.0.8"),
        ({"eth1": ("10.1.0.8",)}, ""),
        ({"eth0": ("10.9.9.9",)}, ""),
        ({"eth0": ("fd00::8",)}, ""),
        ({"eth0": ("93.184.216.34",)}, ""),
        ({"eth0": ("10.0.0.8", "10.0.0.9")}, ""),
        ({}, ""),
    ],
)
def test_only_a_new_address_of_the_same_interface_and_kind_is_a_replacement(
    interfaces: dict[str, tuple[str, ...]], address: str
) -> None:
    lost = Advertised(address="10.0.0.7", interface="eth0", other_addresses=("10.9.9.9",))
    assert replacement_address(HostConfig(address_guessed=True), lost, interfaces) == address
