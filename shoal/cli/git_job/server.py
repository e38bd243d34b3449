"""Talks to a source's git server: the login, polls, and what a failure means."""

import asyncio
import os
import re
import shlex
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import unquote

from shoal.common.aio.child_processes import child_process
from shoal.common.git.program import (
    GitFailed,
    authorization_settings,
    run_git,
    settings_variables,
)
from shoal.common.outbound.sandbox_uplink import uplink_refusal
from shoal.model.errors import ClusterError, ResourceExhausted
from shoal.model.git import limits
from shoal.model.git.addresses import Address, parse_address
from shoal.model.git.jobs import Branches, Failed, HostKeys, Remote

_CONNECT_SECONDS = 15
_SSH_OPTIONS = (
    *("BatchMode=yes", "IdentitiesOnly=yes", "LogLevel=ERROR", "ServerAliveInterval=15"),
    *("StrictHostKeyChecking=yes", "HostKeyAlias=source", f"ConnectTimeout={_CONNECT_SECONDS}"),
)
_DENIED = re.compile(
    r"Permission denied|Authentication failed|could not read (Username|Password)"
    r"|returned error: 40[134]|not found|not appear to be a git repository"
    r"|not be found|not exist|access denied|unauthorized|cannot find repo",
    re.IGNORECASE,
)
_SIGN_IN_PAGE = re.compile("redirect|is this a git repository")
_GENERAL_ADVICE = re.compile(r"fatal: Could not read from remote repository\..*", re.DOTALL)
_ADVICE = {
    "returned error: 30": "It redirects, and the token is not sent on: use the URL that it"
    " redirects to, which usually ends in .git",
    "certificate": "If it has a private CA, give that with `shoal git add --ca FILE`",
}


class JobFailed(ClusterError):
    """Ends the job with `result`."""

    def __init__(self, message: str, *, is_temporary: bool, is_denied: bool = False) -> None:
        super().__init__(message)
        self.result = Failed(message=message, is_temporary=is_temporary, is_denied=is_denied)


class Login:
    """Git's environment for the source's server, and for any other."""

    def __init__(self, remote: Remote, directory: Path) -> None:
        self.address = parse_address(remote.url)
        self._settings = {"http.lowSpeedLimit": "1", "http.lowSpeedTime": "120"}
        if remote.ca:
            bundle = Path(os.environ.get("SSL_CERT_FILE", os.devnull)).read_bytes()
            (directory / "ca").write_bytes(bundle + b"\n" + remote.ca.encode())
            self._settings["http.sslCAInfo"] = str(directory / "ca")
        self._authorization = ""
        self._may_be_name = bool(remote.username) and remote.username == remote.password
        if remote.password:
            user = remote.username or unquote(self.address.user) or "x-access-token"
            self._authorization = b64encode(f"{user}:{remote.password}".encode()).decode()
        key, known = directory / "key", directory / "known_hosts"
        key.touch(0o600)
        key.write_text(f"{remote.private_key.strip()}\n")
        known.write_text("".join(f"source {pinned}\n" for pinned in remote.host_keys))
        options = (*_SSH_OPTIONS, f"IdentityFile={key}", f"UserKnownHostsFile={known}")
        self._ssh = shlex.join(("ssh", "-Fnone", *(f"-o{option}" for option in options)))

    async def git(self, address: Address, directory: Path, *words: str) -> str:
        """Run git for a repository.

        A user name without a password may be a token or only a name. It is sent only after a
        refusal, since GitLab refuses a wrong login even for a public repository.
        """
        await _check_uplink(address)
        if self._may_be_name:
            try:
                return await run_git(directory, self._environment(address, ""), *words)
            except GitFailed as error:
                if not (_DENIED.search(error.reason) or _SIGN_IN_PAGE.search(error.reason)):
                    raise
        return await run_git(directory, self._environment(address, self._authorization), *words)

    def _environment(self, address: Address, authorization: str) -> dict[str, str]:
        """Return the variables for a repository. Only the source's server gets a credential."""
        settings, variables = self._settings, {"GIT_ALLOW_PROTOCOL": "http:https:git"}
        if address.server == self.address.server and address.server.scheme == "ssh":
            variables = {"GIT_ALLOW_PROTOCOL": "ssh", "GIT_SSH_COMMAND": self._ssh}
        elif address.server == self.address.server and authorization:
            server = address.url.removesuffix(address.path) + "/"
            settings = settings | authorization_settings(server, f"Basic {authorization}")
        proxies = {name: text for name, text in os.environ.items() if name.endswith("_proxy")}
        return proxies | variables | settings_variables(settings)


@contextmanager
def logged_in(remote: Remote, scratch: Path) -> Iterator[Login]:
    """Keep the deploy key in a file for the duration of the block."""
    with TemporaryDirectory(dir=scratch) as directory:
        yield Login(remote, Path(directory))


@asynccontextmanager
async def time_limit(seconds: int, subject: str) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        message = f"{subject} was stopped at its time limit of {seconds} s"
        raise JobFailed(message, is_temporary=True) from error


def server_failure(address: Address, error: GitFailed) -> JobFailed:
    """Explain why a repository could not be read."""
    lines = _GENERAL_ADVICE.sub("", error.reason).splitlines() or error.reason.splitlines()
    reason = " ".join(line.removeprefix("fatal: ").strip() for line in lines).rstrip(". ")
    if "Host key verification failed" in reason:
        return JobFailed(
            f"{address.server.host} does not have the pinned host key, so nothing was sent to"
            " it. If its admin confirms a new key, pin that with `shoal git add --host-key"
            " FINGERPRINT`",
            is_temporary=True,
        )
    if "terminal prompts disabled" in reason:
        reason = "Authentication failed"
    advice = next((f". {text}" for sign, text in _ADVICE.items() if sign in reason), "")
    message = f"cannot read {address.url}: {reason}{advice}"
    return JobFailed(message, is_temporary=True, is_denied=bool(_DENIED.search(reason)))


async def list_branches(
    remote: Remote, scratch: Path, *, with_default: bool = True
) -> Branches:
    with logged_in(remote, scratch) as login:
        words = ["ls-remote", "--heads", "--", remote.url]
        if with_default:  # git applies patterns itself, after it has downloaded all refs
            words = ["ls-remote", "--symref", "--", remote.url, "HEAD", "refs/heads/*"]
        try:
            async with time_limit(limits.POLL_SECONDS, f"the poll of {remote.url}"):
                listed = await login.git(login.address, scratch, *words)
        except GitFailed as error:
            raise server_failure(login.address, error) from error
    text = os.fsencode(listed).decode(errors="replace")
    found = re.findall(r"^([0-9a-f]+)\trefs/heads/(.+)$", text, re.MULTILINE)
    if len(found) > limits.BRANCHES:
        raise ResourceExhausted(
            f"{remote.url} has more than {limits.BRANCHES:,} branches: delete the old ones"
        )
    default = re.search(r"^ref: refs/heads/(.+)\tHEAD$", text, re.MULTILINE)
    heads, named = {name: commit for commit, name in found}, default[1] if default else ""
    return Branches(heads, named if with_default else None)


async def scan_host_keys(remote: Remote) -> HostKeys:
    address = parse_address(remote.url)
    await _check_uplink(address)
    _, host, port = address.server
    async with (
        time_limit(limits.POLL_SECONDS, f"the request for the host keys of {host}"),
        child_process(
            *("ssh-keyscan", f"-T{_CONNECT_SECONDS}", f"-p{port}", "--", host),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
        ) as scan,
    ):
        listed = (await scan.communicate())[0].decode(errors="replace")
    if keys := re.findall(r"^[^#\s]+ (\S+ \S+)$", listed, re.MULTILINE):
        return HostKeys(tuple(sorted(set(keys))))
    raise JobFailed(
        f"no SSH server responds at {host} port {port}: check the URL, and that the managers"
        " can reach it. Another port is written as ssh://git@HOST:PORT/PATH",
        is_temporary=True,
    )


async def _check_uplink(address: Address) -> None:
    if refusal := await uplink_refusal(address.server.host):
        raise JobFailed(f"cannot reach {address.server.host}: {refusal}", is_temporary=True)
