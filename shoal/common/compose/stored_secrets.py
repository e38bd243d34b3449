"""Points a Compose document's secrets to those of `shoal secret set`. Pure."""

from collections.abc import Collection, Mapping
from typing import Any

from shoal.model.apps.settings import secret_name


def with_stored_secrets(
    document: Mapping[str, Any], app: str, stored: Collection[str]
) -> dict[str, Any]:
    """Declare each stored secret that a service lists as external, whatever the file says.

    Malformed parts are left for the conversion to reject.
    """
    services, declared = document.get("services"), document.get("secrets") or {}
    if not (stored and isinstance(services, Mapping) and isinstance(declared, Mapping)):
        return dict(document)
    used = {
        key: {"external": True, "name": secret_name(app, key)}
        for service in services.values()
        if isinstance(service, Mapping) and isinstance(service.get("secrets"), list)
        for reference in service["secrets"]
        if isinstance(reference, Mapping) and (key := str(reference.get("source"))) in stored
    }
    return {**document, "secrets": {**declared, **used}} if used else dict(document)
