"""Debian packages on this machine: from `--package`, or in `dist/`. Read without dpkg."""

import io
import json
import tarfile
import zlib
from email import message_from_bytes
from pathlib import Path
from urllib.parse import unquote, urlsplit

from msgspec import Struct

from shoal import __version__
from shoal.common.host.own_files import ROOT, is_checkout
from shoal.model.api.packages import HostPackages
from shoal.model.errors import InvalidArgument

_MAGIC = b"!<arch>\n"
_HEADER_BYTES = 60


class PackageFile(Struct, frozen=True, kw_only=True):
    """A Debian package of Shoal; `version` is spelled like `shoal --version`."""

    path: Path
    version: str
    source: str
    architecture: str
    oldest: str = ""


def read_package(path: Path) -> PackageFile:
    """Read a package's control file. Raise InvalidArgument unless it is a package of Shoal."""
    try:
        control = message_from_bytes(_control_file(path))
    except OSError as error:
        raise InvalidArgument(f"cannot read {path}: {error.strerror or error}") from error
    except (ValueError, KeyError, EOFError, tarfile.TarError, zlib.error) as error:
        raise InvalidArgument(f"{path} is not a complete Debian package") from error
    version = control.get("Version", "").replace("~dev", ".dev").replace("~", "")
    source = control.get("Shoal-Source", "")
    is_valid = HostPackages(version=version, source=source).is_valid
    if control["Package"] != "shoal" or not is_valid:
        raise InvalidArgument(
            f"{path} is not a package of Shoal, or is too old: build one with `make dist`"
        )
    architecture = control.get("Architecture", "")
    return PackageFile(
        path=path,
        version=version,
        source=source,
        architecture=architecture,
        oldest=control.get("Shoal-Oldest", ""),
    )


def built_packages() -> list[Path]:
    """List `dist/` of the checkout that this Shoal runs from, or that pip installed it from."""
    checkout = ROOT if is_checkout() else _installed_from()
    return sorted(checkout.glob("dist/shoal_*.deb")) if checkout else []


def _installed_from() -> Path | None:
    origin = ROOT / f"shoal-{__version__}.dist-info" / "direct_url.json"
    if not origin.is_file():
        return None
    url = urlsplit(json.loads(origin.read_bytes())["url"])
    return Path(unquote(url.path)) if url.scheme == "file" else None


def _control_file(path: Path) -> bytes:
    """Return the control file."""
    members: dict[str, tuple[int, int]] = {}
    total = path.stat().st_size
    with path.open("rb") as file:
        if file.read(len(_MAGIC)) != _MAGIC:
            raise ValueError("not an ar archive")
        while header := file.read(_HEADER_BYTES):
            size = int(header[48:58])
            if not 0 <= size <= total - file.tell():
                raise ValueError("truncated")
            members[header[:16].decode().rstrip(" /")] = file.tell(), size
            file.seek(size + size % 2, io.SEEK_CUR)
        if not any(name.startswith("data.tar") for name in members):
            raise ValueError("truncated")
        name = next((name for name in members if name.startswith("control.tar")), "")
        start, size = members[name]
        file.seek(start)
        with tarfile.open(fileobj=io.BytesIO(file.read(size))) as archive:
            control = archive.extractfile("./control")
            return control.read() if control else b""
