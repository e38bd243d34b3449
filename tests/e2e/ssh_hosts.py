"""An sshd on each host of a sandbox, and a laptop that has only `shoal` and `ssh`.

Each sshd has a mount namespace of its own, with its own /etc, /run and accounts:

    root    logs in with the laptop's key, like the others
    ubuntu  has sudo without a password
    pi      has sudo with `PASSWORD`, tcsh as its shell, and a login script that prints a text
    guest   has no sudo
"""

import os
import shutil
import socket
import subprocess
import sys
import sysconfig
from collections.abc import Container, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from shoal.cli.sandbox.plan import HostPlan, SandboxPlan
from shoal.common.host.own_files import ROOT
from tests.e2e.mesh_network import nft
from tests.integration.client.ssh_server import write_program
from tests.polling import eventually

PASSWORD = "it's a $ecret; ä"
FORWARDED_PORT = 2222
"""The port of a router that leads to the sshd behind it."""
SUDO = Path(sys.prefix, "sudo")
_PYTHON = Path(sys.base_prefix).resolve()
needs_ssh_hosts = pytest.mark.skipif(
    not (Path("/usr/sbin/sshd").exists() and SUDO.exists()),
    reason="needs sshd and sudo: ./scripts/install --tests",
)

# The code and Python are mounted at /run because other users may not reach the checkout.
_START = r"""
set -e; own=$1; run=$2; name=$3; code=$4; libraries=$5; tools=$6; python=$7
hostname "$name"; mount -t tmpfs -o mode=755 host "$own"; cd "$own"
mkdir -p etc work usr/bin run/sshd run/shoal run/code run/libraries run/python run/home
mount --bind "$run" run/shoal
mount --bind "$code" run/code; mount --bind "$libraries" run/libraries
mount --bind "$python" run/python
tcsh=$(find "$tools/" -type f -path "*/bin/tcsh")
cp -a "$tools"/usr/bin/sudo "$tcsh" usr/bin; chmod 4755 usr/bin/sudo
cp -a "$tools"/usr/libexec usr; cp ../shoal usr/bin
mount -t overlay -o "lowerdir=/etc,upperdir=$own/etc,workdir=$own/work" etc /etc
mount -t overlay -o "lowerdir=$own/usr:/usr" usr /usr
mount --rbind run /run; cp ../key ../key.pub ../sshd_config /run
cp "$tools"/etc/pam.d/sudo /etc/pam.d
printf '%s\n' 'Defaults !lecture, !fqdn, !syslog, !admin_flag' \
    'ubuntu ALL=(ALL) NOPASSWD: ALL' 'pi ALL=(ALL) ALL' >/etc/sudoers
sed -i '/^\(ubuntu\|pi\|guest\|shoal\):/d' /etc/passwd /etc/shadow /etc/group /etc/gshadow
sed -i 's|^root:.*|root:x:0:0::/run/home:/bin/sh|' /etc/passwd
number=64100
for account in ubuntu:/bin/bash pi:/usr/bin/tcsh guest:/bin/sh; do
    number=$((number + 1))
    echo "${account%:*}:x:$number:65534::/run/home:${account#*:}" >>/etc/passwd
    echo "${account%:*}:$(cat ../hash):20000::::::" >>/etc/shadow
done
echo 'echo "Welcome to this host!"' >/run/home/.cshrc
exec /usr/sbin/sshd -D -e -f /run/sshd_config
"""
_SSHD_CONFIG = """HostKey /run/key
AuthorizedKeysFile /run/key.pub
StrictModes no
PidFile none
KexAlgorithms curve25519-sha256
SetEnv PATH={path}
"""


@dataclass
class Laptop:
    """A user's machine. Its ssh knows each host by its name, and logs in as root by default."""

    home: Path

    @property
    def environment(self) -> dict[str, str]:
        own = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("DOCKER_", "XDG_", "SSH_"))
        }
        path = f"{self.home}/bin:{Path(sys.executable).parent}:{os.environ['PATH']}"
        return own | {"HOME": str(self.home), "PATH": path}

    def run(
        self, *words: str, stdin: str = "", cwd: Path | None = None, **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Run a program without a terminal."""
        return subprocess.run(
            words,
            input=stdin,
            cwd=cwd or self.home,
            env=self.environment | variables,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
            start_new_session=True,
        )

    def shoal(self, *words: str, stdin: str = "", cwd: Path | None = None) -> str:
        """Run `shoal`, which must succeed; return its errors and its output."""
        done = self.run("shoal", *words, stdin=stdin, cwd=cwd)
        assert done.returncode == 0, done.stderr + done.stdout
        return done.stderr + done.stdout

    def refused(self, *words: str, stdin: str = "") -> str:
        """Run `shoal`, which must fail; return its errors."""
        done = self.run("shoal", *words, stdin=stdin)
        assert done.returncode == 1, done.stderr + done.stdout
        assert "Traceback" not in done.stderr, done.stderr
        return done.stderr

    def configure_ssh(self, text: str) -> None:
        """Add sections to its ssh configuration, which override the others."""
        config = self.home / "ssh_config"
        config.write_text(f"{text}\n{config.read_text()}")


def ssh_address(host: HostPlan) -> tuple[str, int]:
    return host.public_address, FORWARDED_PORT if host.is_behind_nat else 22


@contextmanager
def ssh_hosts(
    plan: SandboxPlan, names: Container[str] = (), path: str = "/usr/bin:/bin"
) -> Iterator[Laptop]:
    """Run an sshd on each host, or the named ones. A host's power cut ends its access."""
    hosts = [host for host in plan.hosts if not names or host.name in names]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(TemporaryDirectory(prefix="shoal-ssh-")))
        _write_files(plan, directory, path)
        daemons = [stack.enter_context(_sshd(host, directory)) for host in hosts]
        for host, daemon in zip(hosts, daemons, strict=True):
            eventually(lambda h=host, d=daemon: _is_listening(h) or d.poll() is not None, bool)
            assert daemon.poll() is None, (directory / f"{host.name}.log").read_text()
        yield Laptop(directory / "laptop")


def _write_files(plan: SandboxPlan, directory: Path, path: str) -> None:
    key, home = directory / "key", directory / "laptop"
    subprocess.run(["ssh-keygen", "-qt", "ed25519", "-N", "", "-f", key], check=True)
    hashed = ["openssl", "passwd", "-6", "-stdin"]
    (directory / "hash").write_bytes(subprocess.check_output(hashed, input=PASSWORD.encode()))
    (directory / "sshd_config").write_text(_SSHD_CONFIG.format(path=path))
    program = Path(sys.executable).resolve().relative_to(_PYTHON)
    python = f"PYTHONPATH=/run/code:/run/libraries exec /run/python/{program}"
    write_program(directory / "shoal", f'{python} -m shoal.cli "$@"')
    home.mkdir()
    (home / "known_hosts").write_text(f"* {(directory / 'key.pub').read_text()}")
    aliases = (
        "Host {}\n HostName {}\n Port {}\n".format(host.name, *ssh_address(host))
        for host in plan.hosts
    )
    (home / "ssh_config").write_text(
        f"{''.join(aliases)}Host *\n User root\n IdentityFile {key}\n IdentityAgent none\n"
        f" UserKnownHostsFile {home}/known_hosts\n UpdateHostKeys no\n"
    )
    write_program(home / "bin/ssh", f'exec {shutil.which("ssh")} -F {home}/ssh_config "$@"')


@contextmanager
def _sshd(host: HostPlan, directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    if host.is_behind_nat:
        rule = f'iifname "eth0" tcp dport {FORWARDED_PORT} dnat to {host.address}:22'
        chain = f"chain forwarded {{ type nat hook prerouting priority -100; {rule}; }}"
        nft(host.router_netns, f"table ip ssh {{ {chain}; }}")
    own = directory / host.name
    own.mkdir()
    command = [
        *("nsenter", f"--net=/run/netns/{host.netns}"),
        *("unshare", "--uts", "--mount", "--propagation=slave", "sh", "-c", _START, "sh"),
        *(own, host.run, host.name, ROOT, sysconfig.get_path("purelib"), SUDO, _PYTHON),
    ]
    with (
        (directory / f"{host.name}.log").open("wb") as log,
        subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, umask=0o022
        ) as process,
    ):
        try:
            yield process
        finally:
            process.terminate()


def _is_listening(host: HostPlan) -> bool:
    with socket.socket() as probe:
        probe.settimeout(2)
        return probe.connect_ex(ssh_address(host)) == 0
