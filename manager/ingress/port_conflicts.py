"""Services that publish the ports of the ingress, and how to free these ports. Pure."""

from collections.abc import Sequence

from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import endpoint_of, host_ports
from shoal.model.ingress.domain_label import INGRESS_PORTS
from shoal.model.spec.service import PortConfig, ServiceSpec

EXAMPLE_DOMAIN = "app.example.com"
_OTHER_PORT = {80: 8080, 443: 8443}


def is_web_port(port: PortConfig) -> bool:
    return (port.protocol or "tcp", port.published_port) in INGRESS_PORTS


def web_ports(spec: ServiceSpec) -> list[PortConfig]:
    """Return the service's published ports that conflict with the ingress."""
    return list(
        dict.fromkeys(filter(is_web_port, (*endpoint_of(spec).ports, *host_ports(spec))))
    )


def ports_text(ports: Sequence[PortConfig]) -> str:
    """Return, for example, `port 80` or `ports 80 and 443`."""
    numbers = sorted({port.published_port for port in ports})
    return f"port{'s' * (len(numbers) > 1)} {' and '.join(map(str, numbers))}"


def other_ports_text(ports: Sequence[PortConfig]) -> str:
    """Return a line for a Compose file that publishes the same targets on other ports."""
    entries = (
        f'"{_OTHER_PORT[port.published_port]}:{port.target_port}{_suffix(port)}"'
        for port in ports
    )
    return f"ports: [{', '.join(dict.fromkeys(entries))}]"


def how_to_free(spec: ServiceSpec) -> str:
    """Explain how to free the ingress ports that a service publishes."""
    ports, app, name = web_ports(spec), app_of(spec.labels), short_name(spec)
    if not app:
        flags = dict.fromkeys(f"--publish-rm {p.target_port}{_suffix(p)}" for p in ports)
        taken = " and ".join(f"port {p.published_port}/{p.protocol or 'tcp'}" for p in ports)
        return (
            f"service {spec.name} publishes {taken}: remove the service, or run"
            f" `docker service update {' '.join(flags)} {spec.name}`"
        )
    return (
        f"service {name} of app {app} publishes {ports_text(ports)}: in the project of {app},"
        f" run `shoal deploy --domain {name}={EXAMPLE_DOMAIN}` with its domain, or write"
        f" `{other_ports_text(ports)}` and deploy it"
    )


def _suffix(port: PortConfig) -> str:
    return "/udp" if port.protocol == "udp" else ""
