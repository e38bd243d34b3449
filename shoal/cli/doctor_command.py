"""`shoal doctor`. The checks read a host's files and kernel, so with `-H` they run over SSH."""

import argparse
import os
import sys
from collections.abc import Mapping

from shoal.cli.client.endpoint import SshEndpoint, UnixEndpoint, find_endpoint
from shoal.cli.doctor import command as local
from shoal.common.error_text import printable
from shoal.model.errors import InvalidArgument

_SWITCHES = ("json", "quiet")
_OPTIONS = ("config", "state", "run", "address")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    local.add_arguments(parser)
    parser.add_argument(
        "-H",
        dest="docker_host",
        metavar="ADDRESS",
        help="check another host: ssh://USER@HOST (default: this machine)",
    )


def run(arguments: argparse.Namespace) -> int:
    flags = vars(arguments)
    if url := flags.pop("docker_host"):
        endpoint = find_endpoint(url, "", os.environ)
        if isinstance(endpoint, SshEndpoint):
            return _run_over_ssh(endpoint, flags)
        if not isinstance(endpoint, UnixEndpoint):
            raise InvalidArgument(
                "the checks read a host's files, which the API does not serve: use"
                " -H ssh://USER@HOST, or `shoal status` for the cluster's problems"
            )
        flags["run"] = flags["run"] or os.path.dirname(endpoint.path)
    return local.run(arguments)


def _run_over_ssh(endpoint: SshEndpoint, flags: Mapping[str, object]) -> int:
    """Run the host's own `shoal doctor` as root with these flags; return its exit status."""
    from shoal.cli.client.command import run_command  # local checks need no client
    from shoal.cli.cluster.remote_host import open_hosts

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
