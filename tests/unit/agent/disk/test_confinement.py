"""A confined program loads no code from its new root, which a container controls."""

import bz2
import gzip
import io
import json
import lzma
import subprocess
import tarfile
from compression import zstd
from pathlib import Path

import pytest

from agent.engine.files import copy_program
from shoal.common.aio.child_processes import isolated_python

pytestmark = pytest.mark.root

COMPRESSORS = {
    "none": bytes,
    "gzip": gzip.compress,
    "bzip2": bz2.compress,
    "xz": lzma.compress,
    "zstd": zstd.compress,
}
LATE_IMPORT = """
import json, sys
from agent.disk.confinement import confine
confine(sys.argv[1])
try:
    import json.tool
except ImportError:
    print("refused")
"""


def test_module_of_an_imported_package_is_not_loaded_from_the_new_root(tmp_path: Path) -> None:
    (package := tmp_path / "root" / json.__path__[0].lstrip("/")).mkdir(parents=True)
    (package / "tool.py").write_text("print('loaded')")
    (script := tmp_path / "script.py").write_text(LATE_IMPORT)
    command = (*isolated_python(script), tmp_path / "root")
    assert subprocess.check_output(command, text=True) == "refused\n"


@pytest.mark.parametrize("compressor", COMPRESSORS)
def test_copy_program_reads_each_compression(tmp_path: Path, compressor: str) -> None:
    plain = io.BytesIO()
    with tarfile.open(fileobj=plain, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("file"))
    request = {"do": "unpack", "root": str(tmp_path), "path": "/", "mounts": []}
    request |= {"read_only": False, "no_overwrite": False}
    done = subprocess.run(
        (*isolated_python(Path(copy_program.__file__)), json.dumps(request)),
        input=COMPRESSORS[compressor](plain.getvalue()),
        capture_output=True,
        check=False,
    )
    outcome = json.loads(done.stderr.splitlines()[-1])
    assert "error" not in outcome, outcome
    assert (tmp_path / "file").exists()
