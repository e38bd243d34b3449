"""How the client interprets `build`, and which files and keys a builder can access."""

import os
import subprocess
from pathlib import Path
from typing import Any

import grpc
import pytest

from proto.buildkit import control_pb2, filesync_pb2, filesync_pb2_grpc, ssh_pb2, ssh_pb2_grpc
from shoal.cli.build.connections import session_server
from shoal.cli.build.file_listing import FileFilter, list_files
from shoal.cli.build.file_service import FileService
from shoal.cli.build.local_inputs import served_directories
from shoal.cli.build.planning import plan_builds
from shoal.cli.build.settings import BuildSettings
from shoal.cli.build.solve_request import needs_worker, solve_request
from shoal.cli.build.ssh_service import SshService, ssh_agents
from shoal.cli.client.docker_config import DockerConfig
from shoal.model.errors import FailedPrecondition, InvalidArgument
from tests.project_files import project_of, write_files


def settings_of(directory: Path, build: str) -> BuildSettings:
    files = {"compose.yaml": f"services: {{Web: {{build: {{{build}}}}}}}"}
    return plan_builds(project_of(directory, files, name="app_"), ["Web"])["Web"]


@pytest.mark.parametrize(
    ("build", "sentence"),
    [
        ("dockerfil: a", "unknown key dockerfil"),
        ("dockerfile: a, dockerfile_inline: b", "either"),
        ("privileged: true", "build.privileged: .*not supported"),
        ("entitlements: [security.insecure]", "only network.host"),
        ("additional_contexts: ['a=oci-layout://b']", "OCI layouts"),
        ("isolation: hyperv", "build.isolation"),
        ("network: backend", "use default, host or none"),
        ("sbom: true", "attestations"),
        ("provenance: mode=max", "attestations"),
        ("secrets: [a]", "define a under"),
        ("secrets: [{source: a, uid: '1'}]", "set uid in the Dockerfile"),
        ("tags: ['a,b']", "invalid reference"),
        ("additional_contexts: [a=service:db]", "db is not a service"),
        ("additional_contexts: [a=service:Web]", "cycle: Web -> Web"),
    ],
)
def test_unsupported_or_invalid_build_key_is_rejected(
    tmp_path: Path, build: str, sentence: str
) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        settings_of(tmp_path, build)


_URL = "https://example.test/a.git"


@pytest.mark.parametrize(
    ("build", "attributes"),
    [
        ("sbom: false, privileged: false, x-own: 1", {}),
        ("no_cache: true, no_cache_filter: a", {"no-cache": ""}),
        (
            "no_cache_filter: [a, b], pull: true",
            {"no-cache": "a,b", "image-resolve-mode": "pull"},
        ),
        ("network: host", {"force-network-mode": "host"}),
        ("platforms: [linux/arm64]", {"platform": "linux/arm64"}),
        (f"context: '{_URL}', dockerfile: a/b", {"context": _URL, "filename": "a/b"}),
        (
            f"context: '{_URL}', dockerfile_inline: a",
            {"context": _URL, "dockerfilekey": "dockerfile"},
        ),
    ],
)
def test_build_keys_become_frontend_attributes(
    tmp_path: Path, build: str, attributes: dict[str, str]
) -> None:
    request = solve_request(settings_of(tmp_path, build), {}, control_pb2.WorkerRecord(), "")
    always = {"filename": "Dockerfile", "label:io.shoal.built-by": "deploy"}
    assert dict(request.FrontendAttrs) == always | attributes
    assert list(request.Entitlements) == ["network.host"] * ("host" in build)
    assert request.Exporters[0].Attrs["name"] == "app-web"


def test_ssh_git_context_enables_default_ssh_agent(tmp_path: Path) -> None:
    assert settings_of(tmp_path, "context: 'git@example.test:a.git'").ssh == ("default",)


def test_only_dockerfile_and_its_ignore_file_are_served(tmp_path: Path) -> None:
    files = {"file": "FROM a", "file.dockerignore": "own", "app/.dockerignore": "other"}
    write_files(tmp_path, files)
    served = served_directories(
        settings_of(tmp_path, "context: app, dockerfile: ../file"), tmp_path
    )
    copies = {path.name: path.read_text() for path in served["dockerfile"].iterdir()}
    assert copies == {"file": "FROM a", "file.dockerignore": "own"}


@pytest.mark.parametrize(
    ("ignored", "only", "listed"),
    [
        ("", "", "a a/b a/b/c.go a/d a.txt in loop out"),
        ("* !**/*.go", "", "a a/b a/b/c.go"),
        ("/a/ [i-o]* !a/none", "", "a.txt"),
        ("", "*.txt a/b missing", "a a/b a/b/c.go a.txt"),
        ("", "in/c.go", "a a/b a/b/c.go in"),
        ("a/b", "in", "a in"),
        ("", "loop/x out/secret ../secret", "loop out"),
    ],
)
def test_file_list_honors_ignore_and_include_patterns(
    tmp_path: Path, ignored: str, only: str, listed: str
) -> None:
    root = tmp_path / "context"
    write_files(root, dict.fromkeys(("a/b/c.go", "a/d", "a.txt", "../secret"), ""))
    os.mkfifo(root / "pipe")
    for name, target in {"in": "/a/b", "loop": "loop/loop", "out": ".."}.items():
        (root / name).symlink_to(target)
    assert list(list_files(root, [FileFilter(ignored.split())], only.split())) == listed.split()


def test_unrelated_exception_does_not_open_ignored_directory() -> None:
    patterns = FileFilter(["node_modules", "docs", "!README.md", "!docs/*/index.md"])
    assert patterns.ignores_all_in("node_modules")
    assert not patterns.ignores_all_in("docs/a")
    assert patterns.ignores_all_in("docs/a/b")


@pytest.fixture
def work(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory whose path is short enough for sockets, with a key and a link to it."""
    path = tmp_path_factory.mktemp("w")
    subprocess.run(
        ["ssh-keygen", "-qt", "ed25519", "-N", "", "-C", "mine", "-f", path / "key"], check=True
    )
    (path / "context").mkdir()
    (path / "context/link").symlink_to("../key")
    return path


async def test_a_builder_can_use_a_key_but_not_read_it(work: Path) -> None:
    packet, address = filesync_pb2.Packet, f"unix:{work}/session"
    async with ssh_agents([f"default={work}/key"], {}, work) as agents:
        server, files = session_server(), FileService({"context": work / "context"}, {})
        ssh_pb2_grpc.add_SSHServicer_to_server(SshService(agents), server)
        filesync_pb2_grpc.add_FileSyncServicer_to_server(files, server)
        server.add_insecure_port(address)
        await server.start()
        try:
            async with grpc.aio.insecure_channel(address) as channel:
                ssh: Any = ssh_pb2_grpc.SSHStub(channel)
                call = ssh.ForwardAgent()
                await call.write(ssh_pb2.BytesMessage(data=b"\0\0\0\1\x0b"))  # list the keys
                assert (await call.read()).data.endswith(b"mine")
                await call.done_writing()
                assert await call.read() is grpc.aio.EOF
                sync: Any = filesync_pb2_grpc.FileSyncStub(channel)
                call = sync.DiffCopy(metadata=[("dir-name", "context")])
                assert (await call.read()).stat.linkname == "../key"
                await call.write(packet(type=packet.PACKET_REQ, ID=0))
                await call.read()  # the end of the list
                assert (await call.read()).type == packet.PACKET_ERR
        finally:
            await server.stop(None)


@pytest.mark.parametrize(
    ("entry", "sentence"), [("default", "SSH_AUTH_SOCK"), ("a={}/key.pub", "not a private key")]
)
async def test_ssh_without_agent_or_private_key_is_rejected(
    work: Path, entry: str, sentence: str
) -> None:
    with pytest.raises(FailedPrecondition, match=sentence):
        await ssh_agents([entry.format(work)], {}, work).__aenter__()


@pytest.mark.parametrize(
    ("host", "proxies"),
    [
        ("ssh://b", {"HTTP_PROXY": "http://p.test", "http_proxy": "http://p.test"}),
        ("ssh://a", {"NO_PROXY": "a.test", "no_proxy": "a.test"}),
    ],
)
def test_proxy_variables_come_from_docker_cli_config(
    tmp_path: Path, host: str, proxies: dict[str, str]
) -> None:
    (tmp_path / "config.json").write_text(
        '{"proxies": {"default": {"httpProxy": "http://p.test"},'
        ' "ssh://a": {"noProxy": "a.test"}}}'
    )
    assert DockerConfig(tmp_path).proxy_variables(host) == proxies


@pytest.mark.parametrize(
    ("build", "is_needed"),
    [
        ("extra_hosts: [db=192.0.2.7], platforms: [linux/amd64]", False),
        ("extra_hosts: ['gate:host-gateway']", True),
        ("platforms: [linux/arm64, linux/amd64]", True),
    ],
)
def test_builder_is_asked_only_for_its_gateway_or_platform(
    tmp_path: Path, build: str, is_needed: bool
) -> None:
    assert needs_worker(settings_of(tmp_path, build)) == is_needed
