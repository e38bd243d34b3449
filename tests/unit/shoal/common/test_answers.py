"""Which probes fail a deploy."""

import pytest

from shoal.common.deploy_checks.answers import failed_probes
from shoal.model.api.apps.probes import Probe, ProbeOutcome


@pytest.mark.parametrize(
    ("seen", "fails"),
    [
        ([], False),
        (["https://a answered", "https://a unreachable"], False),
        (["https://a doubtful", "9229/tcp unreachable"], False),
        (["https://a answered", "https://a bad-gateway"], True),
        (["https://a unreachable", "80/tcp answered"], True),
        (["80/tcp unreachable", "81/tcp unreachable"], True),
    ],
)
def test_deploy_fails_on_bad_gateway_or_unreachable_probes(
    seen: list[str], fails: bool
) -> None:
    probes = [
        Probe(address=address, host="m1", outcome=ProbeOutcome(outcome))
        for address, outcome in map(str.split, seen)
    ]
    assert bool(failed_probes(probes)) == fails
