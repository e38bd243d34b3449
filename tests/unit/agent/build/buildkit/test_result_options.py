"""Build attributes that request unsupported results, such as attestations."""

import pytest

from agent.build.buildkit.options import parse_options
from shoal.model.errors import ClusterError


def test_client_default_attributes_are_accepted() -> None:
    attributes = {"attest:provenance": "mode=min,inline-only=true", "multi-platform": "false"}
    assert parse_options(attributes, {}).request.is_buildkit


@pytest.mark.parametrize(
    ("attributes", "said"),
    [
        ({"attest:provenance": "mode=max"}, "attest:provenance"),
        ({"attest:sbom": ""}, "attest:sbom"),
        ({"multi-platform": "true"}, "multi-platform"),
        ({"platform": "linux/amd64,z80"}, "z80"),
        ({"build-arg:SOURCE_DATE_EPOCH": "now"}, "SOURCE_DATE_EPOCH"),
    ],
)
def test_unsupported_result_options_are_rejected(attributes: dict[str, str], said: str) -> None:
    with pytest.raises(ClusterError) as refused:
        parse_options(attributes, {})
    assert said in str(refused.value)
