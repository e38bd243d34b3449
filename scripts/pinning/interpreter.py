"""Pins the package's Python and its libraries to conda-forge's builds, and audits the pins."""

import re
from pathlib import Path

from scripts.pinning.programs import CHANNEL, search
from shoal.cli.distribution.interpreter import PINS, PYTHON, PinnedFile, read_pins
from shoal.common.host.own_files import ROOT
from shoal.model.errors import FailedPrecondition

_FILE = ROOT / PINS
_USUAL_BUILD = re.compile(r"-[\d.]+-h[0-9a-f]+_\d+(_cp\d+)?\.conda$")
"""Matches no release candidate, free-threaded build or build for debugging."""


async def refresh(file: Path = _FILE, channel: str = CHANNEL) -> None:
    """Pin the newest build of each part."""
    newest = [await _newest(pin, channel) for pin in read_pins(file)]
    _write_pins(file, newest)
    for pin in newest:
        print(f"{pin.name} {pin.version} for {pin.architecture}")


async def audit(file: Path = _FILE, channel: str = CHANNEL) -> None:
    """Raise FailedPrecondition if a part has a newer release."""
    outdated = []
    for pin in read_pins(file):
        newest = await _newest(pin, channel)
        if newest.version != pin.version:
            outdated.append(
                f"{pin.name} for {pin.architecture} is {pin.version}, not {newest.version}"
            )
    if outdated:
        raise FailedPrecondition(
            f"the package's Python is outdated: {'; '.join(outdated)}."
            " Run `scripts/pins python`"
        )


async def _newest(pin: PinnedFile, channel: str) -> PinnedFile:
    """Stay within Python's minor version and a library's major one, and never go back."""
    series = PYTHON if pin.name == "python" else pin.version.partition(".")[0]
    spec, platform = f"{pin.name} >={pin.version},{series}.*", pin.path.partition("/")[0]
    records = await search(channel, spec, [platform])
    *_, record = (build for build in records if _USUAL_BUILD.search(build.file_name))
    return PinnedFile(
        pin.architecture, f"{record.subdir}/{record.file_name}", record.sha256.hex()
    )


def _write_pins(file: Path, pins: list[PinnedFile]) -> None:
    comments = [line for line in file.read_text().splitlines() if line.startswith("#")]
    file.write_text("\n".join([*comments, *map(" ".join, pins), ""]))
