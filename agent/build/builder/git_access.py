"""Gives git the credentials of a build's client: a token for HTTP, or its SSH agent.

They are passed as environment variables, which other users cannot read, and are never written
to `.git`.
"""

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from agent.build.builder.build_client import BuildClient
from agent.build.builder.http_sources import is_url
from agent.build.builder.source_credentials import git_authorization
from agent.build.builder.ssh_socket import serve_ssh_socket
from agent.disk.tree_removal import temporary_directory
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.errors import InvalidArgument, NotFound

_AGENT = "default"
_SSH = (
    "ssh -F /dev/null -o BatchMode=yes -o IdentityFile=none -o LogLevel=ERROR"
    " -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=accept-new"
)
"""The ssh command for git; it ignores the host's own keys. As in BuildKit, only servers listed
in /etc/ssh/ssh_known_hosts have their key verified.
"""


@asynccontextmanager
async def git_environment(
    client: BuildClient | None, address: str, work: Path
) -> AsyncIterator[dict[str, str]]:
    """Yield git's environment variables for a repository and its submodules.

    Without a client, as in the classic protocol, the host's ssh configuration is used, but only
    for an SSH address from a user who is not a deployer.

    Raises:
        InvalidArgument: the address needs an SSH agent, and the client forwards none.
    """
    authorization = await git_authorization(client, address) if client is not None else ""
    variables = _http_settings(address, authorization)
    uses_ssh = address.startswith(("git@", "ssh://"))
    async with AsyncExitStack() as stack:
        if client is not None and await _has_agent(client):
            directory = await stack.enter_async_context(temporary_directory(work))
            await stack.enter_async_context(
                serve_ssh_socket(client, _AGENT, directory / _AGENT)
            )
            descriptor = os.open(directory, os.O_PATH)  # its path may be too long for a socket
            stack.callback(os.close, descriptor)
            variables["SSH_AUTH_SOCK"] = f"/proc/{os.getpid()}/fd/{descriptor}/{_AGENT}"
            variables["GIT_SSH_COMMAND"] = _SSH
            uses_ssh = True
        elif uses_ssh and (client is not None or caller_is_limited()):
            raise InvalidArgument(
                f"{address} cannot be fetched: the builder has no SSH keys; use --ssh {_AGENT}"
            )
        yield {**variables, "GIT_ALLOW_PROTOCOL": "http:https:git" + ":ssh" * uses_ssh}


def without_login(address: str) -> str:
    """Strip the credentials from an HTTP URL; return other addresses unchanged."""
    if not is_url(address):
        return address
    scheme, _, server, *path = address.split("/")
    return "/".join((scheme, "", server.rpartition("@")[2], *path))


async def _has_agent(client: BuildClient) -> bool:
    try:
        await client.check_ssh_agent(_AGENT)
    except NotFound:
        return False
    return True


def _http_settings(address: str, authorization: str) -> dict[str, str]:
    """Return git settings for the repository's server, which may host submodules too."""
    with_login = "/".join(address.split("/")[:3]) + "/"
    server = without_login(with_login)
    settings = {f"url.{with_login}.insteadOf": server} if server != with_login else {}
    if authorization:
        settings[f"http.{server}.extraHeader"] = f"Authorization: {authorization}"
        settings["http.followRedirects"] = "false"  # git would send the header there, too
    variables = {"GIT_CONFIG_COUNT": str(len(settings))}
    for number, (name, value) in enumerate(settings.items()):
        variables |= {f"GIT_CONFIG_KEY_{number}": name, f"GIT_CONFIG_VALUE_{number}": value}
    return variables
