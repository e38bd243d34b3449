"""Each sample project becomes what the text beside it says."""

from pathlib import Path

import pytest

from tests.integration.compose.sample_projects import SAMPLES, outcome


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda file: file.stem)
def test_a_project_becomes_its_specs_or_is_refused(sample: Path) -> None:
    assert outcome(sample) == sample.with_suffix(".txt").read_text()
