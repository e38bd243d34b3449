"""Gets etcd and the docker CLI of Debian 13, which also run on Debian 12 and Ubuntu 24.04.

apt checks their signatures. It uses its own directory, so the machine's lists are unchanged.
"""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ETCD = "3.5"
"""Part of the store's format; see docs/design/versions.md before changing it."""

PACKAGES = ("etcd-server", "docker-cli")
_RELEASE = "trixie"
_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")


def unpack_programs(architecture: str, target: Path) -> None:
    """Unpack the packages into a directory."""
    if not _KEYRING.exists():
        sys.exit("dist: this needs Debian's keys: apt-get install debian-archive-keyring")
    mirror = os.environ.get("DEBIAN_MIRROR", "http://deb.debian.org/debian")
    with TemporaryDirectory() as scratch:
        work = Path(scratch)
        (work / "lists" / "partial").mkdir(parents=True)
        sources = work / "sources.list"
        sources.write_text(
            f"deb [signed-by={_KEYRING} target=Packages] {mirror} {_RELEASE} main\n"
        )
        settings = work / "apt.conf"
        settings.write_text(f"""
            #clear APT::Update;
            Dir::Etc {{ SourceList "{sources}"; SourceParts "-"; }};
            Dir::State {{ Lists "{work}/lists"; Status "/dev/null"; }};
            Dir::Cache "{work}";
            APT {{ Architecture "{architecture}"; Architectures "{architecture}"; }};
            APT {{ Default-Release ""; Sandbox::User "root"; }};
            Acquire::Retries "3";
        """)
        for words in (("update", "--error-on=any"), ("download", *PACKAGES)):
            subprocess.check_call(["apt-get", "-qq", "-c", settings, *words], cwd=work)
        if not any(work.glob(f"etcd-server_{ETCD}.*")):
            sys.exit(f"dist: the etcd of Debian {_RELEASE} is not version {ETCD}")
        for archive in work.glob("*.deb"):
            subprocess.check_call(["dpkg-deb", "-x", archive, target])
