"""After the name servers have confirmed a DNS-01 value, an anycast network needs more time."""

import pytest

from manager.ingress.dns.challenges import ZoneCheck
from shoal.common.clock import monotonic
from shoal.model.ingress.certificates import CertificateOrder
from tests.unit.manager.ingress.dns.dns_cluster import WILDCARD, dns_cluster

pytestmark = pytest.mark.looptime


@pytest.mark.parametrize(
    ("provider", "failures", "seconds"),
    [
        ("desec", 0, 80),
        ("desec", 1, 160),
        ("cloudflare", 0, 30),
        ("hetzner", 2, 120),
        ("digitalocean", 5000, 300),
        ("rfc2136", 3, 0),
    ],
)
async def test_validation_waits_at_hosted_providers_and_longer_after_failures(
    provider: str, failures: int, seconds: int
) -> None:
    async with dns_cluster(1) as cluster:
        await cluster.connect(provider)
        await cluster.manager.create(
            CertificateOrder(
                id=CertificateOrder.id_for(WILDCARD),
                name=WILDCARD,
                directory="",
                dns_value="value",
                failures=failures,
            )
        )
        check = ZoneCheck(cluster.memory, cluster.provider, cluster.manager.sealer)
        began = monotonic()
        await check.wait_until_published(WILDCARD, "value")
        assert seconds < monotonic() - began < seconds + 5
