"""Reads the specs of services."""

import json
from collections.abc import Sequence

from shoal.cli.client.api import Client, Query
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL


class _Service(SwarmJSON, frozen=True, kw_only=True):
    id: str = ""
    spec: ServiceSpec


async def service_spec(client: Client, service: ServiceStatus) -> ServiceSpec:
    return (await client.get(f"/services/{service.id}", _Service)).spec


async def specs_by_id(client: Client, ids: Sequence[str]) -> dict[str, ServiceSpec]:
    """Return the specs of those of the services that still exist."""
    query = {"filters": json.dumps({"id": ids})}
    listed = await client.get("/services", list[_Service], query=query) if ids else []
    return {found.id: found.spec for found in listed if found.id in ids}


def services_read(app: str) -> tuple[str, Query]:
    """Return the path and the query of `service_specs`."""
    return "/services", {"filters": json.dumps({"label": [f"{APP_LABEL}={app}"]})}


async def service_specs(client: Client, app: str) -> dict[str, ServiceSpec]:
    """Return the specs of an app's services, by ID."""
    path, query = services_read(app)
    return {
        found.id: found.spec for found in await client.get(path, list[_Service], query=query)
    }
