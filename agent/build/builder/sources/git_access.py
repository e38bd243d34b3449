"""Gives git the credentials of a build's client: a token for HTTP, or its SSH agent.

They are passed as environment variables, which other users cannot read, and are never written
to `.git`.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from agent.build.builder.build_client import BuildClient
from agent.build.builder.sources.http_sources import is_url
from agent.build.builder.sources.source_credentials import git_authorization
from agent.build.builder.ssh_socket import serve_ssh_socket
from shoal.common.engine_http.callers import caller_is_limited
from shoal.common.git.program import authorization_settings, settings_variables
from shoal.common.linux.programs import NOBODY
from shoal.model.errors import InvalidArgument, NotFound

_AGENT = "default"
_WORK = "/tmp"  # noqa: S108 - in a mount namespace of its own
_DROP_PRIVILEGES = (
    f'mount -n --bind .. {_WORK}; cd "{_WORK}/${{PWD##*/}}"; exec setpriv --no-new-privs'
    f' --reuid={NOBODY} --regid={NOBODY} --clear-groups "$@"'
)
_AS_NOBODY = ("unshare", "--mount", "--propagation=slave", "sh", "-ec", _DROP_PRIVILEGES, "git")
"""Runs a command without privileges. It gets the parent of its working directory as `_WORK`,
because only root may enter the data directory. As a slave, the namespace keeps no volume busy.
"""
_SSH = (
    "ssh -F /dev/null -o BatchMode=yes -o IdentityFile=none -o LogLevel=ERROR"
    " -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=accept-new"
)
"""The ssh command for git; it ignores the host's own keys. As in BuildKit, only servers listed
in /etc/ssh/ssh_known_hosts have their key verified.
"""


@asynccontextmanager
async def git_access(
    client: BuildClient | None, address: str, checkout: Path
) -> AsyncIterator[tuple[dict[str, str], tuple[str, ...]]]:
    """Yield git's environment and launcher for a repository and its submodules.

    Git gets `checkout` and its parent, which must have nothing else.

    Without a client, as in the classic protocol, git runs as root to use the host's ssh keys,
    but only for an SSH address from a user who is not a deployer.

    Raises:
        InvalidArgument: the address needs an SSH agent, and the client forwards none.
    """
    authorization = await git_authorization(client, address) if client is not None else ""
    variables = _http_settings(address, authorization)
    uses_ssh = address.startswith(("git@", "ssh://"))
    async with AsyncExitStack() as stack:
        if client is not None and await _has_agent(client):
            socket = checkout.with_name(_AGENT)
            await stack.enter_async_context(serve_ssh_socket(client, _AGENT, socket))
            await asyncio.to_thread(os.chown, socket, NOBODY, NOBODY)
            variables["SSH_AUTH_SOCK"] = f"{_WORK}/{_AGENT}"
            variables["GIT_SSH_COMMAND"] = _SSH
            uses_ssh = True
        elif uses_ssh and (client is not None or caller_is_limited()):
            raise InvalidArgument(
                f"{address} cannot be fetched: the builder has no SSH keys; use --ssh {_AGENT}"
            )
        variables["GIT_ALLOW_PROTOCOL"] = "http:https:git" + ":ssh" * uses_ssh
        launcher = () if uses_ssh and client is None else _AS_NOBODY
        for path in (checkout, checkout.parent) if launcher else ():
            await asyncio.to_thread(os.chown, path, NOBODY, NOBODY)
        yield variables, launcher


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
        settings |= authorization_settings(server, authorization)
    return settings_variables(settings)
