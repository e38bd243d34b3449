"""Tells the places of backups apart. Pure."""

from shoal.model.backup import Destination


def storage_name(destination: Destination) -> str:
    return f"{destination.endpoint.rstrip('/')} {destination.location.rstrip('/')}".strip()
