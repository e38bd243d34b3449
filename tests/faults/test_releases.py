"""The visitors of the apps stay on the sandbox's network."""

from pathlib import Path

from shoal.cli.sandbox.plan import SandboxPlan
from tests.faults.releases import public_addresses


def test_visitors_skip_a_host_behind_nat():
    plan = SandboxPlan(
        name="x",
        subnet=3,
        managers=1,
        workers=2,
        uplink=False,
        base=Path("/sandboxes"),
        mesh=True,
        behind_nat=("w1",),
    )
    assert public_addresses(plan) == {"m1": "10.77.3.11", "w2": "10.77.3.102"}
