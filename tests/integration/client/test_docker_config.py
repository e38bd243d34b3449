"""Endpoints and credentials are resolved with the docker CLI's files and precedence."""

import base64
import json
import os
import subprocess
from pathlib import Path

import pytest

from shoal.cli.client.docker_config import DockerConfig
from shoal.cli.client.endpoint import SshEndpoint, TlsEndpoint, find_endpoint
from shoal.model.errors import ClusterError, InvalidArgument, NotFound
from shoal.model.formats.registry_auth import RegistryAuth
from tests.servers.tls_authority import TlsAuthority
from tests.tools import tool


def test_endpoint_precedence_is_flags_environment_current_context(tmp_path: Path) -> None:
    base = {"DOCKER_CONFIG": str(tmp_path)}
    assert find_endpoint("", "", base).url == "unix:///run/shoal/docker.sock"
    authority = TlsAuthority(tmp_path / "ca")
    for words in (
        ("create", "one", "--docker", "host=ssh://a.test"),
        ("create", "two", "--docker", f"host=tcp://b.test:1,ca={authority.file}"),
        ("use", "one"),
    ):
        subprocess.run([tool("docker"), "context", *words], env=base, check=True)
    assert find_endpoint("", "", base).url == "ssh://a.test"
    second = find_endpoint("", "", base | {"DOCKER_CONTEXT": "two"})
    assert isinstance(second, TlsEndpoint)
    assert (second.certificates / "ca.pem").read_text() == authority.file.read_text()
    with_host = base | {"DOCKER_HOST": "unix:///c"}
    assert find_endpoint("", "", with_host).url == "unix:///c"
    assert find_endpoint("", "two", with_host) == second
    assert find_endpoint("unix:///d", "", with_host).url == "unix:///d"
    with pytest.raises(NotFound, match="docker context ls"):
        find_endpoint("", "e", base)


@pytest.mark.parametrize(("written", "host"), [("Prod", "Prod"), ("[fd00::1]", "fd00::1")])
def test_ssh_url_is_parsed_into_user_host_port_and_path(
    tmp_path: Path, written: str, host: str
) -> None:
    url = f"SSH://prod%40x@{written}:22/a.sock"
    found = find_endpoint(f" {url}\r", "", {"DOCKER_CONFIG": str(tmp_path)})
    assert found == SshEndpoint(url=url, host=host, user="prod@x", port=22, path="/a.sock")


@pytest.mark.parametrize(
    "url", ["ssh://", "ssh://-v", "ssh://a:x", "ssh://u:hidden@a", "http://a", "/a", "u@a"]
)
def test_invalid_host_urls_are_rejected(tmp_path: Path, url: str) -> None:
    with pytest.raises(InvalidArgument, match="the host URL") as refusal:
        find_endpoint(url, "", {"DOCKER_CONFIG": str(tmp_path)})
    assert "hidden" not in str(refusal.value)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
async def test_credentials_are_read_from_auths_and_helpers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding: str
) -> None:
    helper = tmp_path / "docker-credential-mine"
    helper.write_text("""#!/bin/sh\necho '{"Username": "<token>", "Secret": "t"}'\n""")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    auths = {
        "https://A.test/v1/": {
            "auth": base64.b64encode("u:p:ä".encode()).decode(),
            "email": None,
        },
        "broken.test": {"auth": "x"},
    }
    content = {"auths": auths, "credHelpers": {"b.test": "mine", "gone.test": "gone"}}
    (tmp_path / "config.json").write_text(json.dumps(content), encoding=encoding)
    config = DockerConfig(tmp_path)
    assert await config.credentials("a.test") == RegistryAuth(username="u", password="p:ä")
    assert await config.credentials("b.test") == RegistryAuth(identity_token="t")
    assert await config.credentials("c.test") is None
    for registry in ("broken.test", "gone.test"):
        with pytest.raises(ClusterError, match=r"config\.json"):
            await config.credentials(registry)
