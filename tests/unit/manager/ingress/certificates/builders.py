"""A cluster with the ingress on, and services with a domain."""

from typing import Any

from manager.ingress.traefik_service import proxy_spec
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from shoal.model.objects import Service, StoredObject
from tests.builders import make_service, make_spec, make_task


def ingress_on(*nodes: str, **settings: Any) -> list[StoredObject]:
    """Return the settings, and Traefik's service with a running task on each node."""
    spec = IngressSpec(**settings)
    proxy = make_service("proxy", proxy_spec(spec))
    tasks = [make_task(f"proxy-{node}", proxy, node=node, slot=0) for node in nodes]
    return [IngressSettings(id=IngressSettings.id_for(SETTINGS), spec=spec), proxy, *tasks]


def routed(host: str) -> Service:
    name = host.replace(".", "-").replace("*", "any")
    return make_service(name, make_spec(name=name, labels={DOMAIN_LABEL: f"{host}:80"}))
