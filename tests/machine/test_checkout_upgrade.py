"""`git pull && ./scripts/install` on a host that runs the last release from a checkout.

The system has only Debian 12's Python, so the installation must fetch another.
"""

import subprocess
from pathlib import Path

import pytest

from shoal import __version__
from shoal.cli.distribution.interpreter import PINS, PYTHON
from tests.e2e.cluster import build_images
from tests.machine.image import CHECKOUT, ROOT, release_root
from tests.machine.test_cluster_commands import WITHOUT_CRUN
from tests.machine.test_package_build import KEEP_CERTIFICATES
from tests.machine.test_package_upgrade import LIVES, RUNNING
from tests.systems.packages import GIT, checkout_files
from tests.systems.scratch_system import connect, scratch_system
from tests.upgrade.versions import EIGHTH, RELEASES

pytestmark = [pytest.mark.root, pytest.mark.machine, pytest.mark.timeout(2400)]

_CHECK_OUT = f"""
cd {CHECKOUT}; find . -mindepth 1 -maxdepth 1 ! -name .venv -exec rm -rf {{}} +
tar -xf /tmp/"""
_INTERPRETER = "readlink /proc/$(systemctl show --value -p MainPID shoal)/exe"


def test_host_changes_its_python_under_its_task(tmp_path: Path) -> None:
    old, new = tmp_path / "old.tar", tmp_path / "new.tar"
    subprocess.run([*GIT, "archive", "-o", old, EIGHTH], check=True)
    subprocess.run(["tar", "-cf", new, *checkout_files(":!tests")], cwd=ROOT, check=True)
    build_images()
    with scratch_system(release_root("bookworm"), tmp_path / "m1", systemd=True) as host:
        connect([host])
        host.bring(old, new, ROOT / "build/images/busybox-latest.tar")
        host.run(f"{KEEP_CERTIFICATES}{WITHOUT_CRUN}")
        host.download(f"{_CHECK_OUT}{old.name}; scripts/install")
        host.run("""docker swarm init --advertise-addr 192.0.2.10
            docker load -i busybox-latest.tar
            docker service create -d --init busybox sleep 100000""")
        lives = host.until(LIVES)
        assert host.run(RUNNING) == f"Shoal {RELEASES[EIGHTH]}"

        host.download(f"{_CHECK_OUT}{new.name}; scripts/install")
        assert host.run(RUNNING) == f"Shoal {__version__}"
        first = host.run(_INTERPRETER)
        assert first.startswith(f"{CHECKOUT}/.venv/pinned-python/")
        assert host.run(f"ls {CHECKOUT}/.venv/lib") == f"python{PYTHON}"

        # An update of the interpreter alone also restarts the host.
        host.download(f"cd {CHECKOUT}; echo '# changed' >>{PINS}; scripts/install")
        assert host.run(_INTERPRETER) != first
        host.run(f"test ! -e {first}; docker run --rm busybox true")
        host.until("docker service ls | grep 1/1")
        assert host.run(LIVES) == lives
