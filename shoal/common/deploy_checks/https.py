"""The ingress as a deploy needs it: on for an app's first host name, and with certificates."""

import asyncio
import shlex
from collections.abc import Collection

from msgspec.structs import replace

from shoal.common.deploy_checks.ingress_switch import switch_on
from shoal.common.deploy_checks.interfaces import Cluster, Display
from shoal.model.api.apps import Progress
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.api import IngressSpec, IngressStatus
from shoal.model.ingress.certificates import (
    CertificateState,
    CertificateStatus,
    Source,
)
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.routes import certificate_names, urls_of
from shoal.model.spec.service import ServiceSpec

_CERTIFICATE_SECONDS = 60


async def ensure_ingress(
    cluster: Cluster, specs: Collection[ServiceSpec], email: str, display: Display
) -> IngressStatus | None:
    """Switch the ingress on if it was never configured; None if it serves none of `specs`.

    `traefik.*` labels alone switch nothing on: they may be for a Traefik of the user's own.
    """
    if not any(map(urls_of, specs)):
        if email:
            display.note("--email is not used: no service has a domain (see --domain)")
        return None
    status = await cluster.ingress()
    if status.on:
        if email and not status.spec.email:
            return await switch_on(cluster, replace(status.spec, email=email))
        if email not in ("", status.spec.email):
            display.note(
                "The ingress keeps its email. Change it:"
                f" shoal ingress on --email {shlex.quote(email)}"
            )
        return status
    if not email and not any(DOMAIN_LABEL in spec.labels for spec in specs):
        display.note("To have Shoal serve the traefik.* labels: shoal ingress on")
        return None
    if status.configured:
        raise FailedPrecondition(
            "the ingress was switched off, so no host name answers: run shoal ingress on"
        )
    display.note("Switching the ingress on: it takes ports 80 and 443 of every host.")
    display.update(Progress(kind="ingress", name="", state="Starting"))
    status = await switch_on(cluster, IngressSpec(email=email))
    display.update(Progress(kind="ingress", name="", state="Running", done=True))
    addresses = ", ".join(host.address for host in status.hosts[:10])
    display.note(f"Let host names lead to any of the hosts ({addresses}) in the DNS.")
    return status


async def await_certificates(
    cluster: Cluster, specs: Collection[ServiceSpec], display: Display
) -> None:
    """Give the authority a minute, and warn of each certificate that browsers will not trust.

    That fails no deploy: the cluster's own serves until the authority has signed.
    """
    names = {name for spec in specs for name in certificate_names(spec)}
    clock = asyncio.get_running_loop().time
    deadline = clock() + _CERTIFICATE_SECONDS
    while True:
        known = await cluster.certificates()
        certificates = [each for each in known if each.name in names]
        for each in certificates:
            display.update(_certificate_row(each))
        if clock() > deadline or all(c.state != CertificateState.PENDING for c in certificates):
            break
        await asyncio.sleep(0.5)
    for each in certificates:
        if each.state != CertificateState.READY or each.source == Source.CLUSTER:
            display.note(f"Certificate of {each.name}: {each.message or each.state}")
    if any(each.source == Source.CLUSTER for each in certificates):
        display.note("Browsers warn unless they trust the cluster's CA: shoal ingress ca")


def _certificate_row(certificate: CertificateStatus) -> Progress:
    return Progress(
        kind="certificate",
        name=certificate.name,
        state=certificate.state.capitalize(),
        detail=certificate.issuer,
        done=certificate.state == CertificateState.READY,
    )
