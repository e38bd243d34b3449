"""The wait for Traefik, and the email address that a deploy gives the ingress."""

import pytest

from shoal.cli.apps.progress.display import PlainDisplay
from shoal.common.clock import monotonic
from shoal.common.deploy_checks.https import ensure_ingress
from shoal.common.deploy_checks.ingress_switch import await_traefik
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.api import IngressHost, IngressSpec, IngressStatus
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.traefik_source import OFFICIAL_IMAGE
from shoal.model.spec.service import ServiceSpec
from tests.simulation.virtual_time import run_virtually

RUNNING = IngressHost(name="m1", address="", state="running")
LIMITED = IngressHost(
    name="w1",
    address="",
    state="failed",
    message=f"No such image: {OFFICIAL_IMAGE}: registry docker.io limits requests",
)
PORT_TAKEN = IngressHost(name="w2", address="", state="failed", message="port 80 is in use")


def ingress(*hosts: IngressHost, image: str = OFFICIAL_IMAGE, **fields) -> IngressStatus:
    return IngressStatus(on=True, configured=True, hosts=hosts, image=image, **fields)


class Cluster:
    """Traefik runs everywhere after `seconds`."""

    def __init__(self, status: IngressStatus, seconds: float) -> None:
        self.status, self.runs_at = status, monotonic() + seconds

    async def ingress(self) -> IngressStatus:
        return self.status if monotonic() < self.runs_at else ingress(RUNNING)

    async def turn_on_ingress(self, spec: IngressSpec) -> IngressStatus:
        return ingress(RUNNING, spec=spec)


def test_limited_node_is_awaited_while_another_node_has_the_image() -> None:
    async def run() -> IngressStatus:
        status = ingress(RUNNING, LIMITED)
        return await await_traefik(Cluster(status, seconds=60), status)

    assert run_virtually(run()).hosts == (RUNNING,)


@pytest.mark.parametrize(
    ("status", "seconds"),
    [
        (ingress(LIMITED), 0),
        (ingress(RUNNING, LIMITED, image="traefik:v3"), 0),
        (ingress(RUNNING, LIMITED, PORT_TAKEN), 0),
        (ingress(RUNNING, LIMITED), 180),
    ],
)
def test_wait_ends_with_the_cures_if_no_node_provides_the_image(status, seconds) -> None:
    async def run() -> float:
        began = monotonic()
        with pytest.raises(
            FailedPrecondition, match="login REGISTRY --username USER` and then"
        ):
            await await_traefik(Cluster(status, seconds=3600), status)
        return monotonic() - began

    assert run_virtually(run()) == pytest.approx(seconds, abs=5)


@pytest.mark.parametrize(("is_refused", "kept"), [(True, "ops@shop.test"), (False, "a@b.test")])
async def test_deploy_replaces_only_a_refused_email(is_refused: bool, kept: str) -> None:
    status = ingress(RUNNING, spec=IngressSpec(email="a@b.test"), is_email_refused=is_refused)
    specs = [ServiceSpec(name="web", labels={DOMAIN_LABEL: "shop.test:80"})]
    after = await ensure_ingress(Cluster(status, 3600), specs, "ops@shop.test", PlainDisplay())
    assert after.spec.email == kept
