"""Says when the controller of DNS records runs, without importing it. Pure."""

from manager.ingress.traefik_service import is_proxy_spec
from manager.state.view import View
from shoal.model.changes import Event
from shoal.model.ingress.dns_records import DnsAddresses, DnsZone, DnsZoneState
from shoal.model.objects import Service, Task


def has_dns_records(view: View) -> bool:
    """Whether a zone is connected, or the leader has records of an earlier one."""
    return any(view.all_keyed(kind) for kind in (DnsZone, DnsZoneState, DnsAddresses))


def affects_dns_records(event: Event, view: View) -> bool:
    """Of services and tasks, only those of the ingress matter."""
    match event.object:
        case Service(spec=spec) | Task(service_spec=spec):
            return is_proxy_spec(spec)
        case DnsZone():
            return True
        case _:
            return has_dns_records(view)
