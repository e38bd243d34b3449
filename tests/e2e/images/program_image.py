"""Small images with programs of this machine, for tests without a registry."""

import re
import shutil
import subprocess
import tarfile
from pathlib import Path
from tempfile import NamedTemporaryFile

from tests.e2e.cluster import Cluster


def libraries_of(program: Path) -> list[str]:
    return re.findall(r"/\S+", subprocess.check_output(["ldd", program], text=True))


def copy_program(program: Path, root: Path, target: str) -> None:
    """Copy a program to a path below `root`, and its libraries to their usual paths."""
    libraries = libraries_of(program)
    for source, path in ((program, target), *((library, library) for library in libraries)):
        copy = root / path.lstrip("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, copy)


def import_directory(cluster: Cluster, host: str, root: Path, name: str, *changes: str) -> None:
    with NamedTemporaryFile() as file:
        with tarfile.open(file.name, "w") as archive:
            archive.add(root, ".")
        cluster.docker(host, "import", *(f"-c{change}" for change in changes), file.name, name)
