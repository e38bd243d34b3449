"""A machine with its own home and `ssh_config`, from which `shoal` sets up test systems."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.integration.client.ssh_server import write_program
from tests.systems import as_on_macos
from tests.systems.scratch_system import ScratchSystem

SSH_OPTIONS = {
    "StrictHostKeyChecking": "no",
    "UserKnownHostsFile": "/dev/null",
    "KexAlgorithms": "curve25519-sha256",
    "BatchMode": "yes",
    "IdentityAgent": "none",
}
_START = """
import runpy, time
time.monotonic = lambda real=time.monotonic: real() / {slowdown}
runpy.run_path({script!r}, run_name="__main__")
"""
_SSHD = """
mkdir -p /run/sshd /etc/ssh; echo '{key}' >/etc/ssh/laptop.pub; rm -f /etc/ssh/laptop-host*
ssh-keygen -qt ed25519 -N '' -f /etc/ssh/laptop-host
printf '%s\\n' 'HostKey /etc/ssh/laptop-host' 'AuthorizedKeysFile /etc/ssh/laptop.pub' \
    'StrictModes no' 'UsePAM no' >/etc/ssh/laptop.conf
usermod -p '*' -s /bin/sh root
"""


class Laptop:
    """Runs this checkout's `shoal` as on macOS. `home` is a new directory.

    Its monotonic clock runs `slowdown` times slower, so that time limits suit an emulated host.
    """

    def __init__(self, home: Path, slowdown: int = 1) -> None:
        home.mkdir()
        self._start = _START.format(slowdown=slowdown, script=as_on_macos.__file__)
        self._home = home
        self._config = home / "ssh_config"
        self._config.touch()
        ssh = f"{shutil.which('ssh')} -F {self._config} -oConnectTimeout=3600"
        write_program(home / "bin/ssh", f'exec {ssh} -oServerAliveInterval=0 "$@"')
        self._variables = {
            "PATH": f"{home / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "XDG_CONFIG_HOME": str(home),
            "DOCKER_CONFIG": str(home),
            "DOCKER_HOST": "",
            "DOCKER_CONTEXT": "",
        }

    def add_host(self, name: str, options: Mapping[str, str]) -> None:
        lines = "".join(f"  {key} {value}\n" for key, value in options.items())
        with self._config.open("a") as config:
            config.write(f"Host {name}\n{lines}")

    def add_system(self, name: str, system: ScratchSystem) -> None:
        """Make `ssh NAME` log in to the system's sshd, which is started for each login."""
        key = self._home / "key"
        if not key.exists():
            subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key], check=True)
        system.run(_SSHD.format(key=key.with_suffix(".pub").read_text().strip()))
        sshd = system.command("env", "-i", "/usr/sbin/sshd", "-i", "-f", "/etc/ssh/laptop.conf")
        login = {"User": "root", "IdentityFile": str(key), "ProxyCommand": shlex.join(sshd)}
        self.add_host(name, SSH_OPTIONS | login)

    def use(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Give this process the laptop's environment."""
        for name, value in self._variables.items():
            monkeypatch.setenv(name, value)

    def shoal(self, *words: str | Path, status: int = 0) -> str:
        """Run a command, check its exit status, and return its output and errors."""
        with self.running(*words) as command:
            said, _ = command.communicate()
        assert command.returncode == status, said
        return said

    @contextmanager
    def running(self, *words: str | Path) -> Iterator[subprocess.Popen[str]]:
        """Start a command, and kill it if it outlasts the block."""
        with subprocess.Popen(
            [sys.executable, "-c", self._start, *words],
            env=os.environ | self._variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as command:
            try:
                yield command
            finally:
                command.kill()
