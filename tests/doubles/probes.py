"""Probes that open no connection: every image responds, except `silent`."""

import asyncio

from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.defaults import image_of
from shoal.model.ingress.routes import urls_of
from shoal.model.objects import Service


async def probe_by_image(service: Service) -> list[Probe]:
    """`silent` fails even without a domain or a port, so that tests need to give it none."""
    await asyncio.sleep(0)
    ports = (f"{port.published_port}/tcp" for port in service.endpoint.ports)
    addresses, outcome, detail = [*urls_of(service.spec), *ports], ProbeOutcome.ANSWERED, ""
    if image_of(service.spec).partition(":")[0] == "silent":
        addresses = addresses or ["80/tcp"]
        outcome, detail = ProbeOutcome.UNREACHABLE, "connection refused"
    return [Probe(address=at, host="m1", outcome=outcome, detail=detail) for at in addresses]
