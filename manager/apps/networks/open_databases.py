"""Finds databases whose port a deploy would newly open on all IP addresses. Pure."""

from collections.abc import Iterator

from manager.apps.compose.app_spec import AppSpec
from manager.apps.compose.ports import DATABASE_PORTS
from manager.state.view import View
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.defaults import endpoint_of


def open_database_risks(view: View, app: AppSpec) -> Iterator[RiskyChange]:
    """Yield a risk for each such port. `view` is the cluster before the deploy.

    A port is not new if the service publishes it under any number, or if another service of
    the app has the same entry, as before a rename.
    """
    present = [
        (service.spec.name, port)
        for service in view.services_of_app(app.name)
        for port in endpoint_of(service.spec).ports
    ]
    for service in app.services.values():
        spec = service.spec
        for port in endpoint_of(spec).ports:
            target = port.target_port
            if target not in service.open_database_ports or any(
                old.target_port == target and (name == spec.name or old == port)
                for name, old in present
            ):
                continue
            entry = f"{port.published_port or ''}:{target}"
            text = (
                f"it publishes {DATABASE_PORTS[target]}'s port {target} on all IP addresses,"
                " where a firewall such as ufw does not protect it. The app's services reach it"
                " without that, so remove the entry from `ports`, or write"
                f" 127.0.0.1:{entry}. If it must be public, write 0.0.0.0:{entry}"
            )
            yield service_risk(RiskKind.DATABASE_PORT, spec, text)
