"""Pins the packaged etcd to the build in Debian testing, whose signature apt checks."""

import hashlib
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from shoal.cli.distribution import etcd_pin
from shoal.cli.distribution.debian_programs import ETCD_PACKAGE, check_usable, etcd_version
from shoal.common.host.programs.debian_archive import downloaded_packages
from shoal.model.errors import FailedPrecondition

_MODULE = Path(etcd_pin.__file__)


def refresh(module: Path = _MODULE) -> str:
    """Rewrite the version and the checksums in the module, and return the version."""
    text, versions = module.read_text(), set()
    for architecture, pinned in etcd_pin.SHA256.items():
        version, content = _download(architecture)
        versions.add(version)
        snapshot_name = hashlib.sha1(content, usedforsecurity=False).hexdigest()
        text = text.replace(pinned, hashlib.sha256(content).hexdigest())
        text = text.replace(etcd_pin.SNAPSHOT_NAMES[architecture], snapshot_name)
    if len(versions) > 1:
        raise FailedPrecondition(
            f"Debian testing has etcd {' and '.join(sorted(versions))}: try again when all"
            " architectures have the same version"
        )
    (version,) = versions
    module.write_text(text.replace(etcd_pin.VERSION, version))
    return version


def _download(architecture: str) -> tuple[str, bytes]:
    with (
        TemporaryDirectory() as scratch,
        downloaded_packages(
            [ETCD_PACKAGE], Path(scratch), release="testing", architecture=architecture
        ) as (archive,),
    ):
        version = etcd_version(archive.name)
        subprocess.run(["dpkg-deb", "-x", archive, scratch], check=True)
        check_usable(version, Path(scratch))
        return version, archive.read_bytes()
