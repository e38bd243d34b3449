"""The response of `GET /shoal/versions`, which a command reads first."""

from shoal.model.formats.json_names import SwarmJSON

API_VERSION = "v1"


class ApiVersions(SwarmJSON, frozen=True, kw_only=True):
    """The versions of `/shoal/` that a manager serves, and its release of Shoal."""

    versions: tuple[str, ...]
    release: str
