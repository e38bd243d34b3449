"""Waits for the advertised IP address if the host lacks it at startup.

A VPN or private network may come up after Shoal. The daemons start anyway, since the VPN may
run in a container, and they keep the missing address: falling back to another one, such as the
public address, would send container traffic unencrypted. Only a new address on the same
interface (DHCP) or a changed `address` setting replaces it.

A mesh address is never replaced. The agent adds it, and etcd and the manager wait for that.
"""

from collections.abc import Mapping
from ipaddress import ip_address

import structlog
from msgspec.structs import replace

from shoal.common.clock import monotonic
from shoal.common.cluster.advertise import (
    Advertised,
    load_choice,
    mesh_address,
    save_choice,
    with_interface,
)
from shoal.common.cluster.host_addresses import addresses_by_interface, is_own_address
from shoal.common.host.config import HostConfig
from shoal.supervisor.host_errors import HOST_ERRORS

_log = structlog.get_logger("shoal.supervisor")
_POLL_SECONDS = 1.0


class AddressWatch:
    """Checks the advertised address at the start, and every second while it is missing.

    Attributes:
        deadline: monotonic time of the next check; None once the host has the address.
        is_waiting_for_mesh: the missing address is the host's mesh address.
    """

    def __init__(self, config: HostConfig) -> None:
        self._config = config
        self.deadline: float | None = None
        self.is_waiting_for_mesh = False
        self._check()

    def tick(self) -> bool:
        """Run the check if it is due; return True if the address changed."""
        is_due = self.deadline is not None and monotonic() >= self.deadline
        try:
            return (is_due or self.is_waiting_for_mesh) and self._check()
        except HOST_ERRORS:
            self.deadline = monotonic() + _POLL_SECONDS
            raise

    def _check(self) -> bool:
        was_waiting, self.deadline = self.deadline is not None, None
        saved = load_choice(self._config)
        address = mesh_address(self._config)
        self.is_waiting_for_mesh = bool(address) and not is_own_address(address)
        if self.is_waiting_for_mesh:
            self.deadline = monotonic() + _POLL_SECONDS
            if not was_waiting:
                _log.info("waiting for the agent to set up the mesh", address=address)
        if saved is None or not saved.address or address:
            return False
        interfaces = addresses_by_interface()
        chosen = saved
        if saved.local_address and is_own_address(saved.address):  # it was late, not NAT
            chosen = _moved(saved, saved.address)
        elif not is_own_address(saved.own_address):
            chosen = _moved(saved, replacement_address(self._config, saved, interfaces))
        if chosen.own_address != saved.own_address:
            _log.warning(
                "advertised address replaced", before=saved.own_address, now=chosen.own_address
            )
        if not is_own_address(chosen.own_address):
            self._wait(chosen, log=not was_waiting)
        chosen = with_interface(chosen, self._config, interfaces)
        if chosen != saved:
            save_choice(self._config, chosen)
        return chosen.own_address != saved.own_address

    def _wait(self, chosen: Advertised, *, log: bool) -> None:
        self.deadline = monotonic() + _POLL_SECONDS
        if log:
            _log.warning(
                "waiting for the advertised address; if it is gone for good, set `address` in"
                " host.toml and run `shoal restart`",
                address=chosen.own_address,
                interface=chosen.interface,
            )


def replacement_address(
    config: HostConfig, lost: Advertised, interfaces: Mapping[str, tuple[str, ...]]
) -> str:
    """Return the replacement for a missing address; "" means keep waiting."""
    is_new_setting = (
        not lost.interface if lost.configured is None else lost.configured != config.address
    )
    if is_new_setting and not config.address_guessed and is_own_address(config.address):
        return config.address
    before = ip_address(lost.own_address)
    new = [
        address
        for address in map(ip_address, interfaces.get(lost.interface, ()))
        if str(address) not in lost.other_addresses
        and (address.version, address.is_global) == (before.version, before.is_global)
    ]
    return str(new[0]) if len(new) == 1 else ""


def _moved(chosen: Advertised, address: str) -> Advertised:
    """Replace the host's old address in all fields; "" changes nothing."""
    if not address:
        return chosen

    def moved(old: str) -> str:
        return address if old == chosen.own_address else old

    return replace(
        chosen,
        configured=None,
        address=moved(chosen.address),
        local_address="" if address == chosen.address else moved(chosen.local_address),
        data_path_address=moved(chosen.data_path_address),
        listen_address=moved(chosen.listen_address),
    )
