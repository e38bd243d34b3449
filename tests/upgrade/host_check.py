"""Run with a version's Python: `host_check.py STATE WORDS...` is `shoal WORDS...` on a host.

`shoal upgrade check` then reads STATE and its `host.toml` instead of the machine's own files,
and needs no root.
"""

import sys
from pathlib import Path

from shoal.cli.__main__ import main
from shoal.cli.install import upgrade

if __name__ == "__main__":
    state = sys.argv.pop(1)
    upgrade.require_root = lambda: None
    upgrade.unit_config = lambda: upgrade.HostConfig(state=state, run=state)
    if hasattr(upgrade, "unit_config_file"):  # only earlier releases have it
        upgrade.unit_config_file = lambda: Path(state, "host.toml")
    sys.exit(main())
