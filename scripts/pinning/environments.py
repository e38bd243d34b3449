"""Pins and installs conda-forge's builds of the servers that tests put into images.

Unlike `programs`, these need libraries, so each is pinned with all its packages.
"""

import asyncio
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import rattler
from rattler.exceptions import GatewayError, SolverError

from scripts.pinning.programs import CHANNEL, download
from shoal.model.errors import Unavailable

PINS = Path(__file__).with_name("environments.json")
PLATFORM = "linux-64"
PREFIX = "/opt/conda"
_SYSTEM = {"__unix": "0", "__linux": "6.1", "__glibc": "2.36"}
"""Debian 12, on which the images are built."""


class Environment(msgspec.Struct):
    """Packages that are installed together.

    Attributes:
        specs: what a refresh asks for, such as `mysql-server 8.4.*`.
        packages: the SHA-256 of each file, by its path in the channel.
    """

    specs: list[str]
    packages: dict[str, str] = {}


def read_pins(file: Path = PINS) -> dict[str, Environment]:
    return msgspec.json.decode(file.read_bytes(), type=dict[str, Environment])


async def refresh(names: list[str], file: Path = PINS, channel: str = CHANNEL) -> None:
    """Pin the newest packages of the named environments, or of all."""
    environments = read_pins(file)
    if unknown := set(names) - set(environments):
        raise Unavailable(f"{file} has no {', '.join(sorted(unknown))}: add its specs first")
    system = [
        rattler.GenericVirtualPackage(
            rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
        )
        for name, version in _SYSTEM.items()
    ]
    for name in names or environments:
        specs = environments[name].specs
        try:
            records = await rattler.solve(
                [channel], specs, platforms=[PLATFORM, "noarch"], virtual_packages=system
            )
        except (GatewayError, SolverError) as error:
            raise Unavailable(
                f"cannot find {', '.join(specs)} in {channel}: {error}"
            ) from error
        packages = {f"{r.subdir}/{r.file_name}": r.sha256.hex() for r in records}
        environments[name].packages = packages
        print(f"{name}: {len(packages)} packages")
    text = msgspec.json.format(msgspec.json.encode(environments, order="deterministic"))
    await asyncio.to_thread(file.write_bytes, text + b"\n")


def install(environment: Environment, root: Path, channel: str = CHANNEL) -> None:
    """Install the packages at `PREFIX` of a root file system. None of their scripts runs."""
    with TemporaryDirectory(dir=root.parent) as scratch:
        records = []
        for path, sha256 in environment.packages.items():
            archive = Path(scratch, Path(path).name)
            download(f"{rattler.Channel(channel).base_url}{path}", sha256, archive)
            records.append(asyncio.run(rattler.RepoDataRecord.from_package_archive(archive)))
        asyncio.run(
            rattler.install(
                records,
                root / PREFIX.lstrip("/"),
                cache_dir=Path(scratch, "cache"),
                execute_link_scripts=False,
                show_progress=False,
                alternative_target_prefix=PREFIX,
            )
        )
