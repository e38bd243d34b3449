"""The location of this installation: the Debian package or a pip install."""

import sysconfig
from pathlib import Path

from shoal.common.host.service.package_builds import PACKAGE_HOME, is_packaged

PACKAGE_COMMAND = Path("/usr/bin/shoal")


def own_program(name: str) -> Path:
    """Return the upgrade-stable path of `shoal` or its bundled `docker`."""
    if is_packaged():
        return PACKAGE_COMMAND if name == "shoal" else PACKAGE_HOME / "bin" / name
    user_base = sysconfig.get_path("purelib", "posix_user")
    is_users = Path(__file__).is_relative_to(user_base)
    scheme = "posix_user" if is_users else sysconfig.get_default_scheme()
    return Path(sysconfig.get_path("scripts", scheme), name)
