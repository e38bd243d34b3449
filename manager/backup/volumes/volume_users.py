"""Finds the services that mount a volume. Pure."""

from manager.state.app_policies.service_data import mounts_volume
from manager.state.view import View
from shoal.model.objects import Service


def services_using(view: View, volume: str) -> list[Service]:
    """Return the services of all apps that mount a volume of this name."""
    return [service for service in view.services() if mounts_volume(view, service, volume)]
