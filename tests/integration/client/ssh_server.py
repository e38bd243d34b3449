"""A loopback sshd, and an `ssh` wrapper on the PATH that logs in to it."""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.loopback import free_port
from tests.polling import eventually

needs_sshd = pytest.mark.skipif(
    not Path("/usr/sbin/sshd").exists(), reason="needs sshd: ./scripts/install --tests"
)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def write_program(path: Path, command: str) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{command}\n")
    path.chmod(0o755)


@contextmanager
def ssh_server(
    run: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, settings: str = ""
) -> Iterator[str]:
    """Yield the URL of an sshd with /run at `run` and PATH at `tmp_path/host`."""
    port, key = free_port(), tmp_path / "key"
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key], check=True)
    (run / "sshd").mkdir(mode=0o755)
    (tmp_path / "known").write_text(f"[127.0.0.1]:{port} {(tmp_path / 'key.pub').read_text()}")
    (tmp_path / "sshd_config").write_text(
        f"ListenAddress 127.0.0.1:{port}\nHostKey {key}\nAuthorizedKeysFile {key}.pub\n"
        "StrictModes no\nAuthenticationMethods publickey\nDisableForwarding yes\n"
        f"KexAlgorithms curve25519-sha256\nSetEnv PATH={tmp_path}/host HOME={tmp_path}\n"
        f"{settings}\n"
    )
    write_program(tmp_path / "host" / "shoal", f'exec {sys.executable} -P -m shoal.cli "$@"')
    ssh = f"{shutil.which('ssh')} -F none -i {key} -oUserKnownHostsFile={tmp_path}/known"
    write_program(tmp_path / "laptop" / "ssh", f'exec {ssh} -oIdentityAgent=none "$@"')
    monkeypatch.setenv("PATH", str(tmp_path / "laptop"), prepend=os.pathsep)
    daemon = f"/usr/sbin/sshd -D -f {tmp_path}/sshd_config -E {tmp_path}/log"
    script = f"mount --bind {run} /run && exec {daemon}"
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", script]) as process:
        try:
            eventually(lambda: is_listening(port), bool)
            yield f"ssh://root@127.0.0.1:{port}"
        finally:
            process.terminate()
