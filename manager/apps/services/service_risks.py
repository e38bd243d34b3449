"""Finds the risks of one service's update, given the state of its volumes. Pure."""

from manager.state.view import View, adopted_volumes
from shoal.model.apps.risks import RiskyChange, update_risks
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec


def adopted_paths(view: View, service: Service) -> list[str]:
    """Return the container paths of the anonymous volumes that the service keeps."""
    record = adopted_volumes(view, service)
    return sorted(record.names) if record is not None else []


def service_risks(view: View, service: Service, spec: ServiceSpec) -> list[RiskyChange]:
    """Return the risks of updating the service to this spec."""
    return update_risks(service.spec, spec, adopted_paths(view, service))
