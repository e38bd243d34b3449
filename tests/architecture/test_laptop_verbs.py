"""All commands import without Linux-only names; `shoal completion` loads host commands too."""

import subprocess
import sys

from tests.systems import as_on_macos


def test_commands_import_on_macos() -> None:
    command = [sys.executable, as_on_macos.__file__, "completion", "zsh"]
    assert "--remove-orphans" in subprocess.check_output(command, text=True)
