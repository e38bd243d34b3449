"""A cluster with the ingress on, to which tests add services with labels."""

from collections.abc import Mapping, Sequence
from typing import Any

from manager.ingress.routing_table import RoutingTable, routing_table
from manager.ingress.traefik_service import proxy_spec
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.domain_label import DOMAIN_LABEL, REDIRECT_LABEL
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL
from tests.builders import at, make_node, make_service, make_spec, make_task, tables


def labelled(
    name: str,
    host: str = "",
    http: Mapping[str, str] = {},
    redirect_from: str = "",
    **more: Any,
) -> ServiceSpec:
    """The spec of `APP_SERVICE`; `http` are its labels without `traefik.http.`."""
    labels = {f"traefik.http.{key}": value for key, value in http.items()}
    if "_" in name:
        labels[APP_LABEL] = name.partition("_")[0]
    if host:
        labels[DOMAIN_LABEL] = host
    if redirect_from:
        labels[REDIRECT_LABEL] = redirect_from
    return make_spec(name=name, labels=labels, **more)


class Apps:
    """Traefik runs on n1, and all other tasks on n2."""

    def __init__(self, *specs: ServiceSpec) -> None:
        self.proxy = make_service("proxy", proxy_spec(IngressSpec()))
        self.view = tables(
            make_node("n1"), make_node("n2"), self.proxy, make_task("traefik", self.proxy)
        )
        for spec in specs:
            self.add(spec)

    def add(self, spec: ServiceSpec, addresses: Sequence[str] = ("127.0.0.1",)) -> Service:
        created_at = at(len([*self.view.services()]))
        service = make_service(spec.name, spec, created_at=created_at, inherits_protection=True)
        self.view.put(service)
        for address in addresses:
            self.view.put(
                make_task(f"{spec.name}@{address}", service, node="n2", addresses=(address,))
            )
        return service

    def table(self) -> RoutingTable:
        return routing_table(self.view)

    def problems(self) -> str:
        return "\n".join(
            f"{problem.service}: {problem.message}" for problem in self.table().problems
        )
