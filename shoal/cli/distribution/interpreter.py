"""The package's own Python, which `debian/fetch-python` gets and `debian/python-pins` names."""

import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

from shoal.model.api.packages import FETCHER

PYTHON = "3.15"
PINS = "shoal/cli/distribution/debian/python-pins"


class PinnedFile(NamedTuple):
    """A line of the pins. `path` is in the channel: `PLATFORM/NAME-VERSION-BUILD.conda`."""

    architecture: str
    path: str
    sha256: str

    @property
    def name(self) -> str:
        return Path(self.path).name.rsplit("-", 2)[0]

    @property
    def version(self) -> str:
        return self.path.rsplit("-", 2)[1]


def read_pins(file: Path) -> list[PinnedFile]:
    lines = file.read_text().splitlines()
    return [PinnedFile(*line.split()) for line in lines if not line.startswith("#")]


def add_interpreter(code: Path, architecture: str, prefix: Path) -> str:
    """Unpack the Python that the Shoal in `code` pins, and return a list of its parts.

    `prefix` is a new directory. The libraries belong in its `site-packages`.
    """
    subprocess.check_call(["sh", code / FETCHER, architecture, prefix])
    standard_library = prefix / f"lib/python{PYTHON}"
    shutil.rmtree(standard_library / "ensurepip")
    (standard_library / "site-packages").rmdir()
    (standard_library / "site-packages").symlink_to("../../site-packages")
    # Otherwise what root has installed with `pip install --user` would be imported first.
    (prefix / "pyvenv.cfg").write_text("include-system-site-packages = false\n")
    pins = (pin for pin in read_pins(code / PINS) if pin.architecture == architecture)
    return "".join(f"{pin.name} {pin.version}\n" for pin in pins)
