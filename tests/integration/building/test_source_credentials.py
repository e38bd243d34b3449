"""ADD sources on a server that requires authentication."""

import subprocess
import threading
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import override
from unittest.mock import patch

import pytest

from agent.build.builder.build_client import NoBuildClient
from agent.build.builder.sources import http_sources
from agent.build.builder.sources.git_context import GitRepository, check_out
from agent.build.builder.sources.source_credentials import git_authorization, http_authorization
from shoal.common.linux.process_files import process_file
from shoal.model.errors import ClusterError, InvalidArgument, NotFound

pytestmark = pytest.mark.root

_MADE = """
git init -q work; cd work; git config user.name a; git config user.email a@b
echo 1 > file; git add .; git commit -qm a
git clone -q --bare . ../x.git; cd ../x.git; git update-server-info
"""


class Secrets(NoBuildClient):
    def __init__(self, **secrets: str) -> None:
        self._secrets = secrets

    @override
    async def secret(self, name: str) -> bytes:
        if name not in self._secrets:
            raise NotFound(name)
        return self._secrets[name].encode()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[str]:
    served = tmp_path / "served"
    served.mkdir()
    subprocess.run(["sh", "-ec", _MADE], cwd=served, check=True)

    class Handler(SimpleHTTPRequestHandler):
        def __init__(self, *arguments: object) -> None:
            super().__init__(*arguments, directory=str(served))  # type: ignore[arg-type]

        @override
        def do_GET(self) -> None:
            wanted = "Basic eC1hY2Nlc3MtdG9rZW46dA==" if ".git" in self.path else "Bearer t"
            if self.headers.get("Authorization") != wanted:
                self.send_response(401)
                self.send_header("WWW-Authenticate", "Basic realm=test")
                self.end_headers()
            elif self.path == "/away.git/info/refs":
                self.send_response(302)
                self.send_header("Location", "/x.git/info/refs")
                self.end_headers()
            else:
                super().do_GET()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as serving:
        threading.Thread(target=serving.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{serving.server_port}"
        serving.shutdown()


async def test_http_download_uses_auth_token_secret_of_its_host(
    server: str, tmp_path: Path
) -> None:
    url = f"{server}/work/file"
    header = await http_authorization(Secrets(**{"HTTP_AUTH_TOKEN_127.0.0.1": "t\n"}), url)
    assert await http_sources.download(url, tmp_path / "a", header) == "file"
    assert await http_authorization(Secrets(HTTP_AUTH_TOKEN_other="t"), url) == ""
    with pytest.raises(InvalidArgument, match="401"):
        await http_sources.download(url, tmp_path / "b")


async def test_git_checkout_uses_token_but_not_after_redirect(
    server: str, tmp_path: Path
) -> None:
    repository = GitRepository(address=f"{server}/x.git")
    client = Secrets(GIT_AUTH_TOKEN="t")
    found = await check_out(repository, tmp_path / "a", client)
    assert (found.root / "file").read_text() == "1\n"
    with pytest.raises(InvalidArgument, match="error fetching"):
        await check_out(repository, tmp_path / "b")
    away = GitRepository(address=f"{server}/away.git")
    with pytest.raises(InvalidArgument, match="error fetching"):
        await check_out(away, tmp_path / "c", client)


async def test_host_specific_git_secret_takes_precedence() -> None:
    named = Secrets(**{"GIT_AUTH_TOKEN": "a", "GIT_AUTH_HEADER.h:1": "Digest b"})
    assert await git_authorization(named, "https://me@h:1/x.git") == "Digest b"
    assert await git_authorization(named, "git://h/x.git") == ""
    with pytest.raises(ClusterError, match="GIT_AUTH_HEADER cannot be sent"):
        await git_authorization(Secrets(GIT_AUTH_HEADER="a\nb: c"), "https://h/x.git")


async def test_credentials_in_url_are_not_kept_in_git_directory(
    server: str, tmp_path: Path
) -> None:
    address = f"{server}/x.git".replace("//", "//x-access-token:t@")
    found = await check_out(
        GitRepository(address=address, keeps_git_directory=True), tmp_path / "a"
    )
    files = [path for path in (found.root / ".git").rglob("*") if path.is_file()]
    assert files
    assert not [path for path in files if b"x-access-token" in path.read_bytes()]


async def test_git_runs_without_privileges_and_root_gets_the_files(
    server: str, tmp_path: Path
) -> None:
    users = []

    def note_users(*_: object) -> None:
        commands = [path for path in Path("/proc").glob("[0-9]*") if server in command_of(path)]
        users.extend(path.stat().st_uid for path in commands)

    def command_of(process: Path) -> str:
        return process_file(int(process.name), "cmdline")

    with patch.object(SimpleHTTPRequestHandler, "log_message", note_users):
        repository = GitRepository(address=f"{server}/x.git")
        found = await check_out(repository, tmp_path / "a", Secrets(GIT_AUTH_TOKEN="t"))
    assert set(users) == {65534}
    assert {path.stat().st_uid for path in (found.root, found.root / "file")} == {0}
