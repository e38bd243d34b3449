"""A failed upgrade on Debian's own kernel: the host returns, also after a reboot."""

import platform
from pathlib import Path

import pytest

from shoal import __version__
from tests.machine.broken_package import BUILDS, CONSISTENT, broken_package
from tests.machine.emulated import Machine, running
from tests.machine.image import SHORT_BOOT, image_of, release_root
from tests.machine.test_package_upgrade import LIVES, NEXT, RUNNING

pytestmark = [
    pytest.mark.root,
    pytest.mark.machine,
    pytest.mark.timeout(2 * Machine.patience),
    pytest.mark.skipif(platform.machine() != "x86_64", reason="Debian's amd64 is emulated"),
]

# Compiling is slow to emulate, so the new build waits in /ahead.
_AHEAD = f"""
apt-get -qq install --no-install-recommends ./shoal_{__version__}_*.deb
apt-get clean; rm -r /var/lib/apt/lists/*
build=$(dpkg-deb -I shoal_{NEXT}_*.deb postinst | sed -n 's|^own=$home/versions/||p')
dpkg-deb -x shoal_{NEXT}_*.deb /ahead.all; mkdir /ahead
mv /ahead.all/usr/lib/shoal/environment /ahead/$build; rm -r /ahead.all
/ahead/$build/bin/python -m compileall -q /ahead/$build/lib /ahead/$build/site-packages
"""
_UPGRADE = f"dpkg --force-unsafe-io -i shoal_{NEXT}_*.deb"


def test_host_returns_keeps_its_build_over_a_reboot_and_upgrades_again(
    package: Path, tmp_path: Path
) -> None:
    files = [package, broken_package(package, tmp_path)]
    image = image_of(release_root("trixie"), files, SHORT_BOOT + _AHEAD, tmp_path)
    with running(image, tmp_path) as machine:
        machine.run("""systemctl start shoal; docker swarm init
            docker load -q -i build/images/busybox-latest.tar
            docker run -d --restart always --stop-signal KILL busybox sleep 100000""")
        lives = machine.run(LIVES)
        said = machine.run(f"""mv /ahead/* /usr/lib/shoal/versions; echo manager >/etc/broken
            {_UPGRADE} || echo status $?""")
        assert "RuntimeError: broken manager" in said
        assert said.endswith("status 1")
        assert machine.run(CONSISTENT) == "installed"
        assert machine.run(RUNNING) == f"Shoal {__version__}"
        assert machine.run(LIVES) == lives

        machine.reboot()
        machine.until("shoal status 2>&1 | grep 'The upgrade of Shoal has failed'")
        assert machine.run(RUNNING) == f"Shoal {__version__}"

        machine.run(f"rm /etc/broken; {_UPGRADE}")
        assert machine.run(RUNNING) == f"Shoal {NEXT}"
        machine.until(f'test "$({BUILDS})" = {NEXT}')
        machine.until("! shoal status 2>&1 | grep 'The upgrade of Shoal has failed'")
