"""Fails outbound requests early in a sandbox without `--uplink`, which has no DNS."""

import asyncio
import os
from ipaddress import ip_address
from pathlib import Path

NO_UPLINK = "SHOAL_SANDBOX_NO_UPLINK"
"""Environment variable set for the daemons of a sandbox without `--uplink`."""


async def uplink_refusal(host: str) -> str:
    """Return an error if `host` needs DNS in a sandbox without an uplink; else ""."""
    if not os.environ.get(NO_UPLINK) or host.endswith(".localhost"):
        return ""
    try:
        ip_address(host)
    except ValueError:
        if host not in await asyncio.to_thread(_names_in_hosts_file):
            return "this sandbox has no uplink: create it with `shoal sandbox up --uplink`"
    return ""


def _names_in_hosts_file() -> set[str]:
    lines = Path("/etc/hosts").read_text(errors="replace").lower().splitlines()
    return {name for line in lines for name in line.partition("#")[0].split()[1:]}
