"""Concurrent requests share a directory measurement, which is never stale."""

import asyncio
import os
import subprocess
import threading
from pathlib import Path
from unittest.mock import patch

from agent.disk import tree_sizes
from agent.disk.tree_sizes import TreeSizes

MANY = 20


async def test_concurrent_requests_share_measurements(tmp_path: Path) -> None:
    sizes, counted, all_asked = TreeSizes(), 0, threading.Event()
    (tmp_path / "a").write_bytes(b"12345")

    def size_of(directory: Path) -> int:
        nonlocal counted
        counted += 1
        all_asked.wait(10)  # or the first could be answered before the second is made
        return measure(directory)

    measure = tree_sizes.size_of
    with patch.object(tree_sizes, "size_of", size_of):
        async with asyncio.TaskGroup() as group:
            asked = [group.create_task(sizes.of(tmp_path)) for _ in range(MANY)]
            asyncio.get_running_loop().call_soon(all_asked.set)
        assert {request.result() for request in asked} == {5}
        assert counted <= 2
        (tmp_path / "b").write_bytes(b"678")
        assert await sizes.of(tmp_path) == 8


def test_tree_deeper_than_recursion_limit_is_measured(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"12345")
    os.link(tmp_path / "file", tmp_path / "same")
    start = os.open(".", os.O_RDONLY)
    try:
        os.chdir(tmp_path)
        for _ in range(1_500):
            os.mkdir("d")
            os.chdir("d")
    finally:
        os.fchdir(start)
        os.close(start)
    try:
        assert tree_sizes.size_of(tmp_path) == 5
    finally:  # pytest's own removal cannot go so deep
        subprocess.run(["rm", "-rf", str(tmp_path / "d")], check=True)


def test_holes_of_a_sparse_file_are_not_counted(tmp_path: Path) -> None:
    (tmp_path / "map").write_bytes(os.urandom(1 << 20))
    os.truncate(tmp_path / "map", 900 << 30)
    assert 1 << 20 <= tree_sizes.size_of(tmp_path) < 2 << 20
