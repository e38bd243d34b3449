"""Debian 12 is upgraded to 13 under a running node, with the commands of the guide.

The node runs in namespaces, because dpkg would take an hour in the emulator. So it has runc,
and its kernel stays the same. Each test continues with the node as the previous one left it.
"""

import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.hosts.shop import DOMAIN, PAGE, Shop, doctor_complaints, print_versions
from tests.machine.image import release_root
from tests.machine.test_cluster_commands import WITHOUT_CRUN
from tests.systems.debian_root import ROOT
from tests.systems.laptop import Laptop
from tests.systems.scratch_system import connect, scratch_system
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(1800)]

_GUIDE = (ROOT / "docs/guides/manage-nodes.md").read_text()
_STEPS = _GUIDE.partition("## Upgrade Debian 12 to 13\n")[2].partition("\n## ")[0]
_DOWNLOAD, _INSTALL, _REBOOT, _CLEAN_UP = re.findall(r"(?ms)^```sh\n(.*?)^```", _STEPS)
_FLOATING_IP = "192.0.2.50"
_ANSWER_YES = """
cd /etc/apt/apt.conf.d
echo 'APT::Get::Assume-Yes "true"; Dpkg::Options { "--force-confold"; };' >yes
"""
_VISIT = f"curl -fsS -m 10 --cacert /root/ca.crt --resolve {DOMAIN}:443:{_FLOATING_IP}"
_LIVES = "docker inspect -f '{{.Name}} {{.State.Pid}}' $(docker ps -q) | sort"


class Lan:
    """The node, and a visitor on its link. Both keep their files from one boot to the next."""

    def __init__(self, place: Path) -> None:
        self._place = place
        self._running = ExitStack()

    def boot(self) -> None:
        self.switch_off()
        self.node, self.visitor = (
            self._running.enter_context(
                scratch_system(
                    release_root("bookworm"),
                    self._place / name,
                    systemd=name == "node",
                    has_disk=True,
                )
            )
            for name in ("node", "visitor")
        )
        connect([self.node, self.visitor])

    def switch_off(self) -> None:
        self._running.close()


@pytest.fixture(scope="module")
def lan(tmp_path_factory) -> Iterator[Lan]:
    place = tmp_path_factory.mktemp("hosts")
    made = Lan(place)
    try:
        made.boot()
        yield made
    finally:
        made.switch_off()
        shutil.rmtree(place)


def test_debian_12_serves_an_app_at_the_floating_ip(lan, package, tmp_path, capsys) -> None:
    lan.node.bring(tool("traefik"))
    lan.node.run(f"mv traefik /usr/local/bin\n{WITHOUT_CRUN}{_ANSWER_YES}")
    laptop = Laptop(tmp_path / "laptop")
    laptop.add_system("node", lan.node)
    laptop.shoal("cluster", "create", "node", "--package", package)
    assert "bookworm" in print_versions(lan.node, capsys)
    shop = Shop(laptop, release_root("bookworm"), tmp_path)
    shop.deploy("--domain", DOMAIN)
    shop.write_note("kept")
    shop.schedule_backups()
    laptop.shoal("ingress", "on", "--floating-ip", _FLOATING_IP)
    lan.visitor.run("apt-get -qy install --no-install-recommends curl")
    lan.visitor.run(f"echo '{laptop.shoal('ingress', 'ca')}' >/root/ca.crt")
    assert lan.visitor.run(f"{_VISIT} https://{DOMAIN}/") == PAGE


def test_containers_keep_running_while_apt_upgrades_the_system(lan) -> None:
    before = lan.node.run(_LIVES)
    lan.node.download(_DOWNLOAD)
    for command in _INSTALL.splitlines():
        lan.node.run(command)
    assert lan.node.run("cat /etc/debian_version").startswith("13.")
    assert lan.node.run(_LIVES) == before
    assert lan.visitor.run(f"{_VISIT} https://{DOMAIN}/") == PAGE


def test_app_data_and_floating_ip_return_after_the_reboot(lan, capsys) -> None:
    lan.node.shut_down(_REBOOT)
    lan.boot()
    assert lan.visitor.until(f"{_VISIT} https://{DOMAIN}/data/note") == "kept"
    assert "trixie" in print_versions(lan.node, capsys)


def test_node_is_healthy_without_the_packages_of_debian_12(lan) -> None:
    lan.node.run(_CLEAN_UP)
    lan.node.run("test ! -e /usr/bin/python3.11; gpgv --version")
    lan.node.until("shoal status | grep 'No problems'")
    failed = {
        row["subject"] for row in doctor_complaints(lan.node) if row["level"] == "problem"
    }
    assert failed <= {"control groups"}  # the namespaces may have no controllers


def test_backup_of_debian_12_is_restored_on_debian_13(lan) -> None:
    lan.node.run("shoal exec --app shop web rm /www/data/note")
    lan.node.run("shoal app restore --app shop --yes")
    assert lan.visitor.run(f"{_VISIT} https://{DOMAIN}/data/note") == "kept"
