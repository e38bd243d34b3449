"""Finds the login that the cluster has for an image. See docs/design/git-grants.md."""

from manager.control.credentials import registry_auth_of
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.objects import Service


def login_of(view: View, sealer: Sealer, service: Service) -> str:
    """Return `X-Registry-Auth` for the repository of a service's image; "" without a login."""
    return registry_auth_of(sealer, view.service(service.id) or service)
