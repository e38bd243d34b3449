"""A deploy and a change of variables store the same specs as in earlier releases."""

import pytest

from tests.integration.compose.deployed_specs import ACCEPTED, observed, recorded


@pytest.mark.parametrize("sample", ACCEPTED, ids=lambda file: file.stem)
def test_sample_project_gets_its_recorded_specs(sample) -> None:
    assert observed(sample) == recorded(sample)
