"""Stops other machines from routing through the host when Shoal enables IP forwarding.

The kernel does not record who enabled forwarding. So a file in the run directory, which a
reboot clears, lists the address families for which the agent did.
"""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path

import structlog

from agent.network.sysctls import forwarded_families
from shoal.common.host.config import HostConfig
from shoal.common.host.new_host import is_new_host
from shoal.common.linux.synced_files import replace_file

_log = structlog.get_logger(__name__)


class ForwardingFilter:
    """Drops packets between physical links, for families whose forwarding the agent enabled.

    Args:
        record: the file that remembers these families across restarts of the agent.
        always: drop such packets regardless of who enabled forwarding.
    """

    def __init__(self, record: Path, *, always: bool = False) -> None:
        self._record = record
        self._families = {"ipv4", "ipv6"} if always else set()
        with contextlib.suppress(FileNotFoundError):
            self._families.update(record.read_text().split())

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """Record the address families whose forwarding the `with` block enables."""
        before = forwarded_families()
        try:
            yield
        finally:
            if enabled := forwarded_families() - before - self._families:
                self._families |= enabled
                replace_file(self._record, " ".join(sorted(self._families)).encode(), 0o644)

    def rules(self, physical: Sequence[int]) -> tuple[str, ...]:
        """Return the last rules of the `forward` chain, after published ports.

        IPsec gateways have no device of their own, so their packets are exempt.
        """
        if not physical:
            return ()
        links = f"{{ {', '.join(map(str, physical))} }}"
        return tuple(
            f"meta nfproto {family} iif {links} oif {links}"
            ' meta ipsec missing rt ipsec missing counter drop comment "filter_forwarding"'
            for family in sorted(self._families)
        )


def forwarding_filter_of(config: HostConfig) -> ForwardingFilter | None:
    """Return the configured filter, or None. Upgraded hosts must opt in."""
    if config.filter_forwarding is None and not is_new_host(config):
        _log.warning(
            "this upgraded host may route packets for other machines on its link; set"
            " filter_forwarding in host.toml to true to drop them, or to false to allow them"
        )
        return None
    if config.filter_forwarding is False:
        return None
    return ForwardingFilter(
        Path(config.run) / "forwarding", always=bool(config.filter_forwarding)
    )
