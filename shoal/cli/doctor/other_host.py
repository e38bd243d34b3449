"""`shoal doctor -H`: the checks read a host's files and kernel, so they run there, over SSH."""

import sys
from collections.abc import Mapping

from shoal.cli.client.command import run_command
from shoal.cli.client.endpoint import SshEndpoint
from shoal.cli.client.remote_host import open_hosts
from shoal.common.error_text import printable

_SWITCHES = ("json", "quiet")
_OPTIONS = ("config", "state", "run", "address")


def run_over_ssh(endpoint: SshEndpoint, flags: Mapping[str, object]) -> int:
    """Run the host's own `shoal doctor` as root with these flags; return its exit status."""
    words = [f"--{name}" for name in _SWITCHES if flags[name]]
    words += [f"--{name}={flags[name]}" for name in _OPTIONS if flags[name]]

    async def command() -> int:
        async with open_hosts([endpoint.url]) as (host,):
            finished = await host.attempt(["shoal", "doctor", *words], as_root=True)
        for text, stream in (
            (finished.output.decode(errors="replace"), sys.stdout),
            (finished.errors, sys.stderr),
        ):
            for line in text.splitlines():
                print(line if line.isprintable() else printable(line), file=stream)
        return finished.status

    return run_command(command)
