"""Finds the services that mount a volume. Pure."""

from manager.state.view import View, adopted_volumes
from shoal.model.objects import Service
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts


def services_using(view: View, volume: str) -> list[Service]:
    """Return the services of all apps that mount a volume of this name."""

    def mounts(service: Service) -> bool:
        adopted = adopted_volumes(view, service)
        return (adopted is not None and volume in adopted.names.values()) or any(
            may_be_same(volume, mount.source) for mount in volume_mounts(service.spec)
        )

    return [service for service in view.services() if mounts(service)]
