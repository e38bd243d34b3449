"""The folder of many small files that benchmarks copy, bind and back up."""

import os
from pathlib import Path

_FILES_PER_DIRECTORY, _FILE_BYTES = 1000, 200


def write_small_files(folder: Path, files: int) -> None:
    for number in range(files):
        directory = folder / str(number // _FILES_PER_DIRECTORY)
        directory.mkdir(parents=True, exist_ok=True)
        (directory / f"file-{number}").write_bytes(os.urandom(_FILE_BYTES))
