"""Chooses the ports that a project without a Compose file publishes.

`EXPOSE` also lists ports for debuggers and metrics, and a base image can add more. So only the
web server's port is published, and those that the app publishes already.
"""

from collections.abc import Callable, Collection

from shoal.cli.client.api import Client
from shoal.cli.client.service_specs import service_specs
from shoal.cli.compose.implied_project import SERVICE, with_published_ports
from shoal.cli.compose.project import Project
from shoal.model.apps.names import service_name
from shoal.model.defaults import endpoint_of, protocol_of
from shoal.model.ingress.port_readiness import default_port

_DEBUGGER_PORTS = frozenset((2345, 5005, 5678, 5858, 9229))
"""Delve, Java, debugpy and Node.js. A debugger runs any code, and asks for no password."""


async def with_implied_ports(
    client: Client, project: Project, exposed: Collection[str], note: Callable[[str], None]
) -> Project:
    """Return the project with the chosen ports of `exposed`, and name the other ports."""
    published = await _published_ports(client, project.name) if len(exposed) > 1 else set()
    chosen = ports_to_publish(exposed, published)
    if closed := sorted(set(exposed) - chosen):
        note(
            f"The app publishes {', '.join(sorted(chosen))}, but not {', '.join(closed)}."
            " To choose the ports, list them under `ports` in a compose.yaml."
        )
    return with_published_ports(project, chosen)


def ports_to_publish(exposed: Collection[str], published: Collection[str]) -> set[str]:
    """Choose among an image's ports, such as `80/tcp`. The app now publishes `published`."""
    kept = set(exposed) & set(published)
    if published and kept == set(published):
        return kept
    candidates = [port for port in exposed if port.endswith("/tcp")] or exposed
    numbers = {_number(port) for port in candidates}
    chosen = default_port(numbers - _DEBUGGER_PORTS or numbers)
    return kept | {port for port in exposed if _number(port) == chosen}


def _number(port: str) -> int:
    return int(port.partition("/")[0])


async def _published_ports(client: Client, app: str) -> set[str]:
    return {
        f"{port.target_port}/{protocol_of(port)}"
        for spec in (await service_specs(client, app)).values()
        if spec.name == service_name(app, SERVICE)
        for port in endpoint_of(spec).ports
    }
