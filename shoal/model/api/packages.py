"""The packages that a host offers, so that new nodes install the cluster's version."""

import re

from shoal.model.formats.json_names import FullJSON

ARCHITECTURES = {"amd64": "x86_64", "arm64": "aarch64"}
"""Debian's names of the supported architectures, with the kernel's."""
WHEEL = "wheel"
"""Requests the wheel instead of an architecture's Debian package."""
FETCHER = "shoal/cli/distribution/debian/fetch-python"
"""The script that fetches the package's Python: its path in a checkout and in a wheel."""
SYSTEM_LIBRARIES = (
    *("libbz2-1.0", "libffi8", "libgcc-s1", "liblzma5"),
    *("libsqlite3-0", "libuuid1", "libzstd1", "zlib1g"),
)
"""The Debian packages that this Python loads libraries from."""
# COMPAT(peer 0.8): The command of 0.8 builds with the host's Python, which is too old.
FETCHES_PYTHON = "fetchesPython"
"""A flag of that request: the client builds the package with the Python that the wheel pins."""


class HostPackages(FullJSON, frozen=True, kw_only=True):
    """The Shoal that a host runs.

    Attributes:
        source: a digest of its code, which tells builds of one version apart.
        architectures: those for which the host has a Debian package of this code.
    """

    version: str
    source: str
    architectures: tuple[str, ...] = ()

    @property
    def is_valid(self) -> bool:
        """Whether version and digest are well-formed; they become parts of file names."""
        pattern = r"\d+\.\d[\w.+]* [0-9a-f]{16}"
        return bool(re.fullmatch(pattern, f"{self.version} {self.source}", re.ASCII))


def package_name(version: str, architecture: str) -> str:
    return f"shoal_{version}_{architecture}.deb"


def wheel_name(version: str) -> str:
    return f"shoal-{version}-py3-none-any.whl"
