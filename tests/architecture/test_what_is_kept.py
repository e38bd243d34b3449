"""The repository contains only small text files: no downloads or build outputs."""

import pytest

from tests.machine.image import ROOT, sources

MOST_BYTES = 200_000


@pytest.mark.skipif(not (ROOT / ".git").exists(), reason="not a clone")
def test_repository_contains_only_small_text_files() -> None:
    kept = sources()
    assert kept
    for name in kept:
        content = (ROOT / name).read_bytes()
        assert len(content) <= MOST_BYTES, f"{name} has {len(content)} bytes"
        assert b"\0" not in content, f"{name} is not text"
