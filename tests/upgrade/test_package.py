"""The Debian package, on a disposable copy of this machine's system without a network."""

import json
import re
from io import BytesIO
from pathlib import Path
from zipfile import ZipFile

import msgspec
import pytest

from manager.ingress.dns import zone_jobs
from manager.ingress.dns.settings import Access
from shoal import __version__
from shoal.cli.cluster.installation.package_files import read_package
from shoal.common.host.own_files import pack_wheel, source_digest
from shoal.model.api.dns import Provider
from tests.e2e.cluster import ROOT, build_images
from tests.systems.packages import UNCOMPILED, deletion_command, native_package
from tests.systems.scratch_system import ScratchSystem, connect, scratch_system
from tests.systems.system_trust import check_trusts_the_systems_store

pytestmark = [
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(600),
]

_PYTHON = "/usr/lib/shoal/current/bin/python"
_TLS_CONTEXT = "shoal.common.outbound.http_client.public_tls_context"
_DNS_PROGRAM = f"{_PYTHON} -P -W ignore -m manager.ingress.dns.program"
_MAKE_BARE = """
rm -rf /etc/shoal /etc/systemd/system/shoal.* /etc/dpkg/dpkg.cfg.d /usr/local/bin/*
rm -f /usr/{bin,sbin}/{docker,dockerd,etcd}
"""
_LEFTOVERS = """
find /etc /run /usr/{bin,local/bin} /var/lib /sys/fs/cgroup -name '*shoal*' -o -lname '*shoal*'
find /usr/lib /usr/share/doc -maxdepth 1 -name shoal
ls /var/lib/shoal; nft list tables
{ ip link; findmnt -lo target; ps -eo comm; } | grep -E 'shoal|conmon|etcd|sleep' || true
"""
# A stand-in with the relations of containerd.io, and the files of all of Docker's packages.
_INSTALL_DOCKER = """
mkdir -p docker/{DEBIAN,usr/bin} /var/lib/docker/volumes; chmod 755 docker/DEBIAN
cp "$(command -v runc)" docker/usr/bin
for name in docker dockerd; do cp /bin/false docker/usr/bin/$name; done
printf '%s\\n' 'Package: containerd.io' 'Version: 2' 'Architecture: all' 'Maintainer: tests' \\
    'Description: stand-in' {Provides,Conflicts,Replaces}': runc' >docker/DEBIAN/control
dpkg-deb -Znone -b docker; dpkg --force-overwrite -i docker.deb
python3 -c 'from socket import *; socket(AF_UNIX).bind("/run/docker.sock")'
"""


def start_host(system: ScratchSystem, docker: str = "docker") -> None:
    system.run("setsid shoal host >host.log 2>&1 &")
    system.until(f"{docker} version || ! cat host.log", 60)


def check_manuals(system: ScratchSystem) -> None:
    assert system.run("shoal --version") == f"shoal {__version__}"
    assert r"\-\-store\-quota" in system.run("zcat /usr/share/man/man1/shoal.1.gz")
    completed = system.run("""set +e; . /usr/share/bash-completion/completions/shoal
        COMP_WORDS=(shoal upgrade fi) COMP_CWORD=2; _shtab_shoal; echo "${COMPREPLY[@]}" """)
    assert completed == "finish"
    system.run("grep -q store-quota /usr/share/zsh/vendor-completions/_shoal")
    system.run("grep -q store-quota /usr/share/fish/vendor_completions.d/shoal.fish")


def check_dns_providers(system: ScratchSystem) -> None:
    """Each provider is loaded, and gets as far as connecting to a closed port."""
    for provider in Provider:
        server = "127.0.0.1:1" if provider is Provider.RFC2136 else "http://127.0.0.1:1"
        key = "hmac-sha256:shoal:c2VjcmV0"
        access = Access(zone="example.com", provider=provider, server=server, credential=key)
        order = msgspec.json.encode(zone_jobs.Order(access, zone_jobs.Test())).decode()
        said = system.run(f"echo '{order}' | {_DNS_PROGRAM}")
        assert re.search("refused|retries", json.loads(said)["error"]), said


def check_directories_of_plugins(system: ScratchSystem) -> None:
    """Only the conventional ones are created. This needs a disposable /var/lib."""
    made = ["/var/lib/docker-plugins/rclone/config", "/var/lib/docker/plugins"]
    config = {
        "entrypoint": ["/plugin"],
        "interface": {"socket": "p.sock", "types": ["docker.volumedriver/1.0"]},
        "mounts": [
            {"source": source, "destination": f"/{number}", "type": "bind"}
            for number, source in enumerate([*made, "/var/lib/docker-plugins/../other"])
        ],
    }
    system.run(f"""rm -rf {" ".join(made)}; mkdir -p plugin/rootfs; touch plugin/rootfs/plugin
        echo '{json.dumps(config)}' >plugin/config.json; docker plugin create nas plugin""")
    assert "/../other, which does not exist on this host" in system.run(
        "! docker plugin enable nas"
    )
    assert system.run(f"stat -c %A {' '.join(made)}").split() == ["drwx------"] * 2
    system.run("docker plugin rm nas")


def test_wheel_that_a_laptop_packs_equals_the_built_one() -> None:
    package = native_package()
    with (
        ZipFile(next(package.parent.glob("*.whl"))) as built,
        ZipFile(BytesIO(pack_wheel())) as own,
    ):
        assert _contents(own) == _contents(built)
    assert read_package(package).source == source_digest()


def _contents(wheel: ZipFile) -> dict[str, int]:
    return {file.filename: file.CRC for file in wheel.filelist if "-info/" not in file.filename}


def test_package_installs_runs_a_service_and_purges_cleanly(tmp_path: Path) -> None:
    build_images()
    package = native_package()
    with scratch_system(Path("/"), tmp_path / "host", systemd=False) as system:
        connect([system])
        system.bring(package, ROOT / "build/images/busybox-latest.tar")
        system.run(f"{_MAKE_BARE}\ndpkg --no-triggers -i {package.name}")
        check_manuals(system)
        check_dns_providers(system)
        check_trusts_the_systems_store(system, _PYTHON, _TLS_CONTEXT)
        assert system.run(UNCOMPILED) == ""
        start_host(system)
        system.run("docker swarm init; docker load -i busybox-latest.tar")
        volume = "--mount source=kept,target=/kept"
        system.run(f"docker service create -d --name a --init {volume} busybox sleep 1000")
        system.until("docker service ps --no-trunc a; docker service ls | grep 1/1", 60)
        system.until("shoal upgrade | grep 'has format 1, etcd 3.5'", 60)
        assert "too far" in system.run("! shoal upgrade check 99.0.0")
        check_directories_of_plugins(system)
        said = system.run("dpkg --no-triggers --purge shoal")
        assert "  /var/lib/shoal/volumes" in said
        system.run(f"test -d /var/lib/shoal/etcd/data/member\n{deletion_command(said)}")
        assert system.run(_LEFTOVERS).splitlines() == ["/var/lib/shoal", "volumes"]


@pytest.mark.slow
def test_node_survives_the_purge_of_docker_and_then_its_own(tmp_path: Path) -> None:
    build_images()
    package, own = (
        native_package(),
        "/usr/lib/shoal/bin/docker -H unix:///run/shoal/docker.sock",
    )
    with scratch_system(Path("/"), tmp_path / "host", systemd=False) as system:
        connect([system])
        system.bring(package, ROOT / "build/images/busybox-latest.tar")
        system.run(f"{_MAKE_BARE}{_INSTALL_DOCKER}dpkg -i {package.name}")
        start_host(system, own)
        system.run(f"""{own} swarm init; {own} load -i busybox-latest.tar
            {own} run -d --init --name old -v kept:/kept busybox sleep 1000
            echo text | {own} config create stored -""")

        system.run("cp /usr/bin/runc .; apt-get purge -y containerd.io; ! command -v runc")
        system.run("docker exec old true; docker run --rm busybox true")
        assert "gets no security updates" in system.run("shoal doctor || true")
        system.run("rm -rf /var/lib/docker; shoal install; ls /var/lib/docker/volumes/kept")

        assert "is a node of a cluster" in system.run("dpkg --purge shoal")
        system.run(f"cp runc /usr/local/bin; dpkg -i {package.name}")
        start_host(system)
        system.until("docker config inspect stored", 60)
        system.run("docker run --rm busybox true; docker swarm leave --force")
        assert "Deleted Shoal's settings" in system.run("dpkg --purge shoal")
        assert system.run(_LEFTOVERS).splitlines() == ["/var/lib/shoal", "volumes"]
