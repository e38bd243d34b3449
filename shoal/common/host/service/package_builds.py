"""The Debian package's builds on this host, and the record of a failed upgrade. Blocking.

The package's scripts use the same paths. docs/design/packaging.md has the design.
"""

import os
import sys
from pathlib import Path

PACKAGE_HOME = Path("/usr/lib/shoal")
CURRENT_BUILD = PACKAGE_HOME / "current"
PREVIOUS = "previous"
"""In a build that has not served yet, the name of a link to the last build that has."""
FAILED_UPGRADE = PACKAGE_HOME / "failed-upgrade"
"""Says why the installed package's build failed. Installing any package removes it."""
WATCH_UNIT = "shoal-upgrade.service"


def is_packaged() -> bool:
    return Path(sys.prefix).is_relative_to(PACKAGE_HOME)


def is_on_trial() -> bool:
    """Whether this build has not served yet, so that crashes bring back the previous one."""
    return os.access(Path(sys.prefix, PREVIOUS), os.F_OK)


def upgrade_failure() -> str:
    """Return why the upgrade to the installed package failed; "" if it did not."""
    try:
        return FAILED_UPGRADE.read_text(errors="replace").strip() if is_packaged() else ""
    except FileNotFoundError:
        return ""
