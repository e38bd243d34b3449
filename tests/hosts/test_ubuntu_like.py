"""Debian testing with Ubuntu's programs, as the nearest stand-in for an Ubuntu server.

It has sudo-rs, uutils, ufw, netplan, systemd-resolved, cloud-init, unattended-upgrades and
needrestart. Each test continues with the machine as the previous one left it.
"""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.hosts.shop import DOMAIN, EMULATED_HOST, PAGE, doctor_complaints, print_versions
from tests.machine.emulated import Machine, running
from tests.machine.image import TESTING, extended_root, image_of
from tests.machine.preparation import UNPACK_PACKAGE
from tests.systems.laptop import Laptop
from tests.tools import tool

pytestmark = EMULATED_HOST

_OWN_IP, _FLOATING_IP = "10.0.2.15", "10.0.2.50"
_PROGRAMS = """
apt-get -qq install --no-install-recommends sudo sudo-rs rust-coreutils ufw netplan.io \
    cloud-init unattended-upgrades needrestart libpam-systemd
apt-get -qq install --no-install-recommends --download-only systemd-resolved
replace() {
    dpkg-divert --quiet --no-rename --divert $1.debian $1; ln $1 $1.debian; ln -sf $2 $1
}
replace /usr/bin/sudo /usr/lib/cargo/bin/sudo
for program in $(dpkg -L coreutils | grep -E '^/usr/s?bin/.'); do
    uutils=/usr/lib/cargo/bin/coreutils/${program##*/}
    [ ! -e $uutils ] || [ -L $program ] || replace $program $uutils
done
"""
# What a provider passes to cloud-init. Of the AppArmor profiles, which are slow to compile,
# only those of installed programs are kept.
_FIRST_BOOT = f"""
apt-get -qq install --no-install-recommends systemd-resolved
{UNPACK_PACKAGE}
mv traefik /usr/local/bin
for profile in $(find /etc/apparmor.d -maxdepth 1 -type f); do
    command -v "${{profile##*[./]}}" >/dev/null || rm "$profile"
done
sed -i /UsePAM/d /etc/ssh/sshd_config.d/tests.conf
systemd-machine-id-setup; systemctl enable systemd-networkd
mkdir -p /var/lib/cloud/seed/nocloud; cd /var/lib/cloud/seed/nocloud
echo '{{instance-id: c, local-hostname: c}}' >meta-data
cat >network-config <<END
version: 2
ethernets:
  eth0:
    addresses: [{_OWN_IP}/24]
    routes: [{{to: default, via: 10.0.2.2}}]
    nameservers: {{addresses: [10.0.2.3]}}
END
cat >user-data <<END
#cloud-config
disable_root: false
ssh_genkeytypes: [ed25519]
locale: false
apt: {{preserve_sources_list: true}}
users:
  - name: ubuntu
    shell: /bin/bash
    sudo: ALL=(ALL) NOPASSWD:ALL
    ssh_authorized_keys: [$(cat /root/.ssh/authorized_keys)]
runcmd: [ufw allow 22/tcp, ufw --force enable]
END
"""
_HOLDS = f"ip -o address show eth0 | grep -F {_FLOATING_IP}/"


@pytest.fixture(scope="module")
def system() -> Path:
    return extended_root("ubuntu-like", TESTING, _PROGRAMS)


@pytest.fixture(scope="module")
def machine(system, package, tmp_path_factory) -> Iterator[Machine]:
    place = tmp_path_factory.mktemp("machine")
    image = image_of(system, [package, tool("traefik")], _FIRST_BOOT, place)
    forwarded = [f"{address}:443" for address in (_OWN_IP, _FLOATING_IP)]
    with running(image, place, forwarded=forwarded) as found:
        found.until("test -e /run/cloud-init/result.json")
        yield found


@pytest.fixture(scope="module")
def laptop(machine, tmp_path_factory) -> Laptop:
    made = Laptop(tmp_path_factory.mktemp("user") / "laptop", slowdown=20)
    made.add_host("c", machine.ssh_options)
    return made


def visit(machine: Machine, laptop: Laptop, address: str, path: str = "") -> str:
    """Request a page from outside, through ufw, and trust only the cluster's CA."""
    route = f"::127.0.0.1:{machine.ports[f'{address}:443']}"
    flags = ("-fsS", "--noproxy", "*", "--cacert", "/dev/stdin", "--connect-to", route)
    authority = laptop.shoal("ingress", "ca")
    command = ["curl", *flags, f"https://{DOMAIN}/{path}"]
    return subprocess.check_output(command, input=authority, text=True).strip()


def test_machine_runs_the_programs_of_ubuntu(machine) -> None:
    assert "sudo-rs" in machine.run("sudo --version")
    assert "uutils" in machine.run("install --version")
    assert "deny (incoming)" in machine.run("ufw status verbose")
    assert "netplan" in machine.run("ls /run/systemd/network")
    assert "127.0.0.53" in machine.run("cat /etc/resolv.conf")
    assert machine.run("systemctl is-active unattended-upgrades apparmor") == "active\nactive"


def test_cluster_create_prints_the_ufw_commands_that_let_it_pass(
    machine, laptop, package, capsys
) -> None:
    create = "cluster", "create", "ubuntu@c", "--package", package
    commands = re.findall(r"`(ufw [^`]+)`", laptop.shoal(*create, status=1))
    assert commands
    machine.run("\n".join(commands))
    said = laptop.shoal(*create)
    assert "Cluster c is ready" in said
    assert "this host cannot" not in said
    print_versions(machine, capsys)
    assert "Default Runtime: crun" in machine.run("docker info")


def test_app_is_built_and_served_on_https(machine, laptop, shop) -> None:
    assert f"https://{DOMAIN}" in shop.deploy("--domain", DOMAIN)
    assert visit(machine, laptop, _OWN_IP) == PAGE


def test_floating_ip_serves_the_app(machine, laptop) -> None:
    laptop.shoal("ingress", "on", "--floating-ip", _FLOATING_IP)
    assert visit(machine, laptop, _FLOATING_IP) == PAGE


@pytest.mark.parametrize(
    "command", ["netplan apply", "systemctl restart systemd-networkd", "ufw reload"]
)
def test_floating_ip_and_routes_outlast_a_reload_of_the_network(machine, laptop, command):
    """systemd-networkd deletes the addresses and routes that it did not configure."""
    machine.run(f"ip route | sort >/tmp/routes; {command}")
    machine.until(f"networkctl status eth0 | grep '(configured)' && {_HOLDS}", 30)
    machine.until("ip route | sort | diff /tmp/routes -", 90)
    assert visit(machine, laptop, _FLOATING_IP) == PAGE


def test_volume_is_backed_up_and_restored(machine, laptop, shop) -> None:
    shop.write_note("kept")
    shop.schedule_backups()
    shop.write_note("lost")
    shop.restore()
    assert visit(machine, laptop, _FLOATING_IP, "data/note") == "kept"


def test_app_volume_and_floating_ip_return_after_a_reboot(machine, laptop) -> None:
    machine.reboot_from(laptop, "--all")
    assert "deny (incoming)" in machine.run("ufw status verbose")
    machine.until(_HOLDS, 60)
    assert visit(machine, laptop, _FLOATING_IP, "data/note") == "kept"


def test_doctor_and_its_self_test_find_nothing(machine) -> None:
    assert doctor_complaints(machine) == []
