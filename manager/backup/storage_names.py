"""Tells the places of backups apart. Pure."""

from shoal.model.cluster_backups import Destination


def storage_name(destination: Destination) -> str:
    return f"{destination.endpoint.rstrip('/')} {destination.location.rstrip('/')}".strip()
