"""Publishes the `mount` and `unmount` events of a container's volumes."""

from agent.engine.container import Container
from agent.engine.events import EventBus


def publish_volumes(events: EventBus, container: Container, action: str) -> None:
    for mount in container.record.mounts:
        if mount.type != "volume":
            continue
        about = {"container": container.id, "driver": mount.driver}
        if action == "mount":
            about |= {
                "destination": mount.destination,
                "propagation": mount.propagation,
                "read/write": str(mount.rw).lower(),
            }
        events.publish("volume", action, mount.name, about)
