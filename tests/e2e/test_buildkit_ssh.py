"""Builds from a Git repository behind sshd, with a key that only the client has."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.polling import eventually

SSHD = Path("/usr/sbin/sshd")
pytestmark = [
    *(pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)),
    pytest.mark.skipif(not SSHD.exists(), reason="needs sshd"),
]

_MADE = """
for name in key other; do ssh-keygen -qt ed25519 -N '' -f $name; done; touch log
git init -q x.git; cd x.git; printf 'FROM busybox\\nCOPY . /git\\n' > Dockerfile; git add .
git -c user.name=a -c user.email=a@b commit -qm a
"""


@pytest.fixture
def repository(host: Cluster, tmp_path: Path) -> Iterator[str]:
    subprocess.run(["sh", "-ec", _MADE], cwd=tmp_path, check=True)
    address, key = f"{host.hosts['m1']['address']}:2222", tmp_path / "key"
    (tmp_path / "config").write_text(
        f"ListenAddress {address}\nHostKey {key}\nAuthorizedKeysFile {key}.pub\n"
        "StrictModes no\nAuthenticationMethods publickey\nDisableForwarding yes\n"
        f"KexAlgorithms curve25519-sha256\nSetEnv HOME={tmp_path}\n"
        f"ForceCommand git-upload-pack {tmp_path}/x.git\n"
    )
    # `ip netns exec` gives it its own mount namespace.
    script = "mount -t tmpfs run /run; mkdir -m 755 /run/sshd; "
    script += f"exec {SSHD} -D -f {tmp_path}/config"
    command = [
        "ip",
        "netns",
        "exec",
        host.hosts["m1"]["netns"],
        "sh",
        "-ec",
        f"{script} -E {tmp_path}/log",
    ]
    with subprocess.Popen(command) as server:
        try:
            eventually((tmp_path / "log").read_text, lambda log: "listening" in log)
            yield f"ssh://root@{address}/x.git"
        finally:
            server.kill()


@pytest.mark.slow
def test_git_over_ssh_uses_client_key(
    host: Cluster, client: BuildKitClient, repository: str, tmp_path: Path
) -> None:
    client.metadata(repository, "ssh:1", f"--ssh=default={tmp_path}/key")
    assert host.docker("m1", "run", "--rm", "ssh:1", "ls", "-A", "/git") == "Dockerfile"
    (tmp_path / "Dockerfile").write_text(f"FROM scratch\nADD {repository} /\n")
    assert (
        "Permission denied"
        in client.build(tmp_path, "", f"--ssh=default={tmp_path}/other").stderr
    )
