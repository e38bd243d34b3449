"""Pins and fetches conda-forge's builds of the programs that Debian 12 lacks.

Each is one Go binary that needs no conda environment. As a program, this module installs those
that its arguments name, or all, into the virtual environment.

Tests use the pinned docker CLI everywhere, because Debian's lacks flags that they need. They
need two versions of Compose: 5 refuses conda-forge's buildx, which reports no version, and 2
builds by itself.
"""

import asyncio
import hashlib
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from rattler import Channel, Client, Gateway, RepoDataRecord, Subdir
from rattler.exceptions import GatewayError
from rattler.package_streaming import download_to_path, extract

from shoal.model.errors import ClusterError, FailedPrecondition, NotFound, Unavailable

PINS = Path(__file__).with_name("programs.json")
CHANNEL = "conda-forge"
_PLATFORMS = ("linux-64", "linux-aarch64")


class Build(msgspec.Struct):
    """A package file in the channel."""

    file: str
    sha256: str


class Program(msgspec.Struct, omit_defaults=True):
    """The program of the package `name`, which is installed into `DIRECTORY/bin`.

    Attributes:
        command: the program's file name, if it differs from the package's.
        series: the versions that a refresh chooses from, such as `3.7.*`.
        builds: by conda's name of the platform.
    """

    name: str
    directory: str
    series: str
    command: str = ""
    version: str = ""
    builds: dict[str, Build] = {}


def read_pins(file: Path = PINS) -> list[Program]:
    return msgspec.json.decode(file.read_bytes(), type=list[Program])


async def refresh(file: Path = PINS, channel: str = CHANNEL) -> None:
    """Pin the newest version of each series, with its checksum for each platform."""
    programs = read_pins(file)
    for program in programs:
        records = await search(channel, f"{program.name} {program.series}", _PLATFORMS)
        newest = records[-1].version
        program.version = str(newest)
        program.builds = {r.subdir: _build(r) for r in records if r.version == newest}
        print(f"{program.name} {newest} for {', '.join(program.builds)}")
    text = msgspec.json.format(msgspec.json.encode(programs, order="deterministic")) + b"\n"
    await asyncio.to_thread(file.write_bytes, text)


def install(program: Program, prefix: Path, channel: str = CHANNEL) -> None:
    """Install the pinned build, unless it is installed already."""
    platform = str(Subdir.current())
    build = program.builds.get(platform)
    target = prefix / program.directory / "bin" / (program.command or program.name)
    stamp = target.with_name(f".{program.name}.installed")
    wanted = build.sha256 if build else program.version
    if target.exists() and stamp.exists() and stamp.read_text() == wanted:
        return
    print(f"install: {program.name} {program.version} from {channel}", file=sys.stderr)
    if build is None:
        print(
            f"install: no pinned checksum for {platform}; using the channel's", file=sys.stderr
        )
        spec = f"{program.name} =={program.version}"
        build = _build(asyncio.run(search(channel, spec, [platform]))[-1])
    target.parent.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=target.parent) as scratch:
        archive = Path(scratch, build.file)
        download(f"{Channel(channel).base_url}{platform}/{build.file}", build.sha256, archive)
        extract(archive, Path(scratch, "unpacked"))
        Path(scratch, "unpacked/bin", target.name).replace(target)
    stamp.write_text(wanted)


def download(url: str, sha256: str, target: Path) -> None:
    try:
        asyncio.run(download_to_path(Client.default_client(), url, target))
    except (OSError, RuntimeError) as error:
        raise Unavailable(f"cannot download {url}: {error}") from error
    with target.open("rb") as file:
        found = hashlib.file_digest(file, "sha256").hexdigest()
    if found != sha256:
        raise FailedPrecondition(
            f"{url} has the checksum {found} instead of {sha256}, and was not installed:"
            " try again, and check any proxy in between"
        )


async def search(channel: str, spec: str, platforms: Sequence[str]) -> list[RepoDataRecord]:
    """Return the matching packages, the newest last."""
    try:
        found = await Gateway().query([channel], platforms, [spec], recursive=False)
    except GatewayError as error:
        raise Unavailable(f"cannot read the index of {channel}: {error}") from error
    records = [record for of_platform in found for record in of_platform]
    if not records:
        raise NotFound(f"{channel} has no {spec} for {' or '.join(platforms)}")
    return sorted(records, key=lambda record: (record.version, record.build_number))


def _build(record: RepoDataRecord) -> Build:
    return Build(record.file_name, record.sha256.hex())


def _main(names: Sequence[str]) -> None:
    for program in read_pins():
        if names and program.name not in names:
            continue
        try:
            install(program, Path(sys.prefix))
        except ClusterError as error:
            sys.exit(f"install: {error}")


if __name__ == "__main__":
    _main(sys.argv[1:])
