"""Assembles a Debian package; docs/design/packaging.md explains its layout."""

import gzip
import hashlib
import os
import re
import shutil
import subprocess
from collections.abc import Mapping
from email.utils import parseaddr
from pathlib import Path
from tempfile import TemporaryDirectory

from shoal.cli.distribution.debian_programs import ETCD, PACKAGES, unpack_programs
from shoal.cli.distribution.interpreter import add_interpreter
from shoal.cli.distribution.libraries import GLIBC, install_wheel, wheel_metadata
from shoal.cli.distribution.manual_page import manual_page
from shoal.cli.install.completion import completion_script
from shoal.cli.install.layout import PACKAGE_COMMAND
from shoal.cli.install.packages import HOST_PACKAGES
from shoal.cli.install.unit_files import PACKAGE_UNIT, TEMPLATE
from shoal.common.host.own_files import ROOT, is_checkout, source_digest
from shoal.common.host.release_files import REFUSED_STATUS
from shoal.common.host.service.package_builds import PACKAGE_HOME, WATCH_UNIT
from shoal.model.api.packages import SYSTEM_LIBRARIES, package_name
from shoal.model.releases import OLDEST_VERSION, STATE_FORMAT, Release, ways_to_upgrade

_ENVIRONMENT = PACKAGE_HOME / "environment"
_DOCS = Path("/usr/share/doc/shoal")
_DEPENDS = (
    # COMPAT(peer 0.8): A failed upgrade returns to a build that runs these.
    *("python3", "zstd"),
    f"libc6 (>= {GLIBC})",
    "libstdc++6",
    *SYSTEM_LIBRARIES,
    # apt installs runc, but keeps Shoal without Docker's containerd.io, which provides it.
    *("runc | crun" if name == "runc" else name for name in HOST_PACKAGES),
    "tini-static | tini (<< 0.19.0-5)",  # that version has moved the program
)
_COMPLETIONS = {
    "bash": "/usr/share/bash-completion/completions/shoal",
    "zsh": "/usr/share/zsh/vendor-completions/_shoal",
    "fish": "/usr/share/fish/vendor_completions.d/shoal.fish",
}
_TEMPLATES = {
    **{
        name: f"/DEBIAN/{name}"
        for name in (
            "control",
            "conffiles",
            "triggers",
            "preinst",
            "postinst",
            "prerm",
            "postrm",
        )
    },
    "shoal": f"{_ENVIRONMENT}/bin/shoal",
    "prune-versions": f"{PACKAGE_HOME}/prune-versions",
    "prune-versions.conf": f"{PACKAGE_UNIT}.d/prune-versions.conf",
    "upgrade.conf": f"{PACKAGE_UNIT}.d/upgrade.conf",
    WATCH_UNIT: str(PACKAGE_UNIT.with_name(WATCH_UNIT)),
    "end-failed-upgrade": f"{PACKAGE_HOME}/end-failed-upgrade",
    # Not a conffile: dpkg would install that too late for the run that configures the package.
    "dpkg.cfg": "/etc/dpkg/dpkg.cfg.d/shoal",
    "needrestart": "/etc/needrestart/restart.d/shoal.service",
    "copyright": f"{_DOCS}/copyright",
}
_LEVELS = {"zstd": 3, "xz": 6, "none": 0}
"""Debian's compression levels. Ubuntu's default for zstd is 19, which takes minutes."""


def build_package(wheel: Path, architecture: str, compression: str) -> Path:
    """Build the Debian package from a wheel, in the wheel's directory."""
    version = wheel.name.split("-")[1]
    package = wheel.with_name(package_name(version, architecture))
    with TemporaryDirectory() as scratch:
        tree = Path(scratch)
        _add_environment(tree, wheel, architecture)
        digest = hashlib.sha256(_checksums(tree).encode()).hexdigest()[:8]
        _add_programs(tree, architecture)
        _add_manuals(tree, wheel, version)
        shutil.copy(TEMPLATE, _place(tree, PACKAGE_UNIT))
        values = {
            # Debian sorts 1.0~rc1 before 1.0.
            "VERSION": re.sub(r"(?<=\d)\.?(a|b|rc|dev)(?=\d)", r"~\1", version, count=1),
            "BUILD": f"{version}-{digest}",
            "ARCHITECTURE": architecture,
            "MAINTAINER": _maintainer(),
            "DEPENDS": ", ".join(dict.fromkeys(_DEPENDS)),
            "SOURCE": source_digest(_place(tree, _ENVIRONMENT / "site-packages")),
            "SIZE": sum(file.stat().st_size // 1024 + 1 for file in _files(tree)),
            "FORMAT": STATE_FORMAT,
            "OLDEST": OLDEST_VERSION,
            "WAYS": ways_to_upgrade(Release(version, OLDEST_VERSION)),
            "ETCD": ETCD,
            "REFUSED": REFUSED_STATUS,
        }
        _add_templates(tree, values)
        _place(tree, "/DEBIAN/md5sums").write_text(_checksums(tree))
        subprocess.check_call(["chmod", "-R", "u=rwX,go=rX,a-s", tree])
        # The control file is then in a gzip archive, which Python can read without dpkg.
        flags = ["--root-owner-group", "--no-uniform-compression"]
        flags += [f"-Z{compression}", f"-z{_LEVELS[compression]}"]
        subprocess.check_output(["dpkg-deb", *flags, "--build", tree, package])
    return package


def _maintainer() -> str:
    """Return the maintainer, with the builder's or the last committer's email."""
    address = os.environ.get("DEBEMAIL") or _git("config", "user.email")
    address = parseaddr(address or _git("log", "-1", "--format=%ce"))[1]
    return f"The Shoal project <{address}>" if address else "The Shoal project"


def _git(*words: str) -> str:
    if not is_checkout() or shutil.which("git") is None:
        return ""
    done = subprocess.run(
        ["git", *words], cwd=ROOT, capture_output=True, text=True, check=False
    )
    return done.stdout.strip()


def _add_environment(tree: Path, wheel: Path, architecture: str) -> None:
    """Add Python, Shoal and its libraries. Nothing in them depends on where they are."""
    code, environment = tree / "site-packages", _place(tree, _ENVIRONMENT)
    libraries = install_wheel(wheel, architecture, code)
    _place(tree, _DOCS / "libraries.txt").write_text(libraries)
    parts = add_interpreter(code, architecture, environment)
    _place(tree, _DOCS / "python.txt").write_text(parts)
    code.rename(environment / code.name)
    _place(tree, _ENVIRONMENT / "etcd").symlink_to(PACKAGE_HOME / "etcd")
    _place(tree, PACKAGE_COMMAND).symlink_to("../lib/shoal/current/bin/shoal")


def _add_programs(tree: Path, architecture: str) -> None:
    with TemporaryDirectory() as scratch:
        unpacked = Path(scratch, "programs")
        unpack_programs(architecture, unpacked)
        usr = unpacked / "usr"
        (usr / "bin/etcd").rename(_place(tree, PACKAGE_HOME / "etcd" / ETCD / "etcd"))
        (usr / "bin/docker").rename(_place(tree, PACKAGE_HOME / "bin/docker"))
        for name in PACKAGES:
            notice = usr / "share/doc" / name / "copyright"
            notice.rename(_place(tree, _DOCS / f"{name}.copyright"))


def _add_manuals(tree: Path, wheel: Path, version: str) -> None:
    page = gzip.compress(manual_page(version).encode(), mtime=0)
    _place(tree, "/usr/share/man/man1/shoal.1.gz").write_bytes(page)
    for shell, path in _COMPLETIONS.items():
        _place(tree, path).write_text(completion_script(shell))
    readme = str(wheel_metadata(wheel).get_payload())
    _place(tree, _DOCS / "README.md").write_text(readme, "utf-8")
    if is_checkout():
        shutil.copytree(ROOT / "docs", _place(tree, _DOCS / "docs"))


def _add_templates(tree: Path, values: Mapping[str, object]) -> None:
    for name, path in _TEMPLATES.items():
        text = (Path(__file__).with_name("debian") / name).read_text()
        file = _place(tree, path)
        file.write_text(re.sub(r"@([A-Z]+)@", lambda found: str(values[found[1]]), text))
        file.chmod(0o755 if text.startswith("#!") else 0o644)


def _place(tree: Path, installed: Path | str) -> Path:
    """Return where a file of the package is in the tree, and make its directory."""
    path = tree / Path(installed).relative_to("/")
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def _files(tree: Path) -> list[Path]:
    found = (tree / "usr").rglob("*")
    return sorted(path for path in found if path.is_file() and not path.is_symlink())


def _checksums(tree: Path) -> str:
    return "".join(
        f"{hashlib.md5(file.read_bytes(), usedforsecurity=False).hexdigest()}"
        f"  {file.relative_to(tree)}\n"
        for file in _files(tree)
    )
