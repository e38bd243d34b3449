"""The one table of which role may use which route, on the dashboard and on TCP alike. Pure.

Every route of the API has a row (`tests/architecture/test_role_table.py`); a request that
matches none is for admins. What deployers write into the store is checked there
(`manager.gateway.store_limits`), so routes about services need no `Check`.
"""

from collections.abc import Iterator
from enum import Enum, auto
from typing import NamedTuple

from shoal.model.access.api import Role

VIEWER, DEPLOYER, ADMIN = Role.VIEWER, Role.DEPLOYER, Role.ADMIN


class Check(Enum):
    """What must be without privileges on the host, unless an admin asks."""

    BUILD = auto()
    CONTAINER = auto()
    NEW_CONTAINER = auto()
    COMMITTED_CONTAINER = auto()
    CONNECTED_CONTAINER = auto()
    EXEC = auto()
    NEW_EXEC = auto()
    NEW_NETWORK = auto()
    NEW_VOLUME = auto()
    NETWORK = auto()
    VOLUME = auto()


class Row(NamedTuple):
    """A route, and the least role for it.

    Attributes:
        unmasked_for: lesser roles get the answer with its secrets masked.
        hijacks: the client may go on sending after the request.
    """

    method: str
    pattern: str
    role: Role
    check: Check | None = None
    unmasked_for: Role = DEPLOYER
    hijacks: bool = False


def _rows(
    role: Role,
    methods: str,
    *patterns: str,
    check: Check | None = None,
    unmasked_for: Role = DEPLOYER,
    hijacks: bool = False,
) -> Iterator[Row]:
    """`a|b` as the last segment of a pattern stands for two patterns."""
    for pattern in patterns:
        start, _, ends = pattern.rpartition("/")
        for end in ends.split("|"):
            for method in methods.split():
                yield Row(method, f"{start}/{end}", role, check, unmasked_for, hijacks)


_ONE = "/containers/{id}"
_V1 = "/shoal/v1"

TABLE = (
    # The host
    *_rows(VIEWER, "GET HEAD", "/_ping", unmasked_for=VIEWER),
    *_rows(VIEWER, "GET", "/version|info|events", "/shoal/versions"),
    *_rows(VIEWER, "GET", "/system/df", unmasked_for=ADMIN),
    *_rows(ADMIN, "GET", "/internal/info", "/shoal/host-paths|start-check"),
    # Containers
    *_rows(VIEWER, "GET", "/containers/json", _ONE + "/json|top|stats|changes"),
    *_rows(VIEWER, "GET", _ONE + "/logs", unmasked_for=VIEWER),
    *_rows(VIEWER, "GET", "/exec/{id}/json"),
    *_rows(DEPLOYER, "POST", "/containers/create", check=Check.NEW_CONTAINER),
    *_rows(DEPLOYER, "POST", _ONE + "/wait"),
    *_rows(DEPLOYER, "POST", _ONE + "/start|stop|restart|kill|pause", check=Check.CONTAINER),
    *_rows(DEPLOYER, "POST", _ONE + "/unpause|rename|resize|update", check=Check.CONTAINER),
    *_rows(DEPLOYER, "DELETE", _ONE, check=Check.CONTAINER),
    *_rows(DEPLOYER, "GET HEAD PUT", _ONE + "/archive", check=Check.CONTAINER),
    *_rows(DEPLOYER, "GET", _ONE + "/export|files", check=Check.CONTAINER),
    *_rows(DEPLOYER, "POST", _ONE + "/attach", check=Check.CONTAINER, hijacks=True),
    *_rows(DEPLOYER, "GET", _ONE + "/attach/ws", check=Check.CONTAINER, hijacks=True),
    *_rows(DEPLOYER, "POST", _ONE + "/exec", check=Check.NEW_EXEC),
    *_rows(DEPLOYER, "POST", "/exec/{id}/start", check=Check.EXEC, hijacks=True),
    *_rows(DEPLOYER, "POST", "/exec/{id}/resize", check=Check.EXEC),
    *_rows(DEPLOYER, "POST", "/commit", check=Check.COMMITTED_CONTAINER),
    *_rows(ADMIN, "POST", "/containers/prune"),
    # Images; the builder confines a deployer's builds, and `image_names` the names
    *_rows(ADMIN, "GET POST", "/internal/image-names"),
    *_rows(VIEWER, "GET", "/images/json", "/images/{name*}/json|history"),
    *_rows(DEPLOYER, "GET", "/images/search|get", "/images/{name*}/get"),
    *_rows(DEPLOYER, "GET", "/distribution/{name*}/json"),
    *_rows(DEPLOYER, "POST", "/images/create|load|prune", "/images/{name*}/push|tag"),
    *_rows(DEPLOYER, "DELETE", "/images/{name*}"),
    *_rows(DEPLOYER, "POST", _V1 + "/files"),
    *_rows(DEPLOYER, "POST", "/auth", "/build/cancel|prune"),
    *_rows(DEPLOYER, "POST", "/build", check=Check.BUILD),
    *_rows(DEPLOYER, "POST", "/grpc|session", hijacks=True),
    *_rows(
        ADMIN, "GET", "/shoal/images/allow|steps|relay|layers", "/shoal/images/steps/{id}/allow"
    ),
    *_rows(ADMIN, "POST", "/shoal/images/copy"),
    *_rows(ADMIN, "GET HEAD", "/v2/{name*}/manifests/{id}", "/v2/{name*}/blobs/{id}"),
    # Volumes; their options may hold a file server's password
    *_rows(VIEWER, "GET", "/volumes", "/volumes/{name*}", unmasked_for=ADMIN),
    *_rows(DEPLOYER, "POST", "/volumes/create", check=Check.NEW_VOLUME, unmasked_for=ADMIN),
    *_rows(DEPLOYER, "DELETE", "/volumes/{name*}", check=Check.VOLUME),
    *_rows(ADMIN, "POST", "/volumes/prune"),
    # Networks
    *_rows(VIEWER, "GET", "/networks", "/networks/", "/networks/{id}"),
    *_rows(DEPLOYER, "POST", "/networks/create", check=Check.NEW_NETWORK),
    *_rows(DEPLOYER, "POST", "/networks/{id}/connect", check=Check.CONNECTED_CONTAINER),
    *_rows(DEPLOYER, "POST", "/networks/{id}/disconnect", check=Check.CONNECTED_CONTAINER),
    *_rows(DEPLOYER, "DELETE", "/networks/{id}", check=Check.NETWORK),
    *_rows(ADMIN, "POST", "/networks/prune"),
    # Plugins
    *_rows(VIEWER, "GET", "/plugins", "/plugins/{name*}/json", unmasked_for=ADMIN),
    *_rows(ADMIN, "GET", "/plugins/privileges"),
    *_rows(ADMIN, "POST", "/plugins/pull|create"),
    *_rows(ADMIN, "POST", "/plugins/{name*}/enable|disable|upgrade|set|push"),
    *_rows(ADMIN, "DELETE", "/plugins/{name*}"),
    *_rows(ADMIN, "GET POST DELETE", "/shoal/plugins/copies"),
    # The cluster; `/swarm` has the join tokens
    *_rows(ADMIN, "GET", "/swarm", "/swarm/unlockkey"),
    *_rows(ADMIN, "POST", "/swarm/init|join|leave|update|unlock"),
    *_rows(VIEWER, "GET", "/nodes", "/nodes/{id}"),
    *_rows(ADMIN, "POST", "/nodes/{id}/update"),
    *_rows(ADMIN, "DELETE", "/nodes/{id}"),
    # Services
    *_rows(VIEWER, "GET", "/services|tasks", "/services/{id}", "/tasks/{id}"),
    *_rows(VIEWER, "GET", "/services/{id}/logs", "/tasks/{id}/logs", unmasked_for=VIEWER),
    *_rows(DEPLOYER, "POST", "/services/create", "/services/{id}/update"),
    *_rows(DEPLOYER, "DELETE", "/services/{id}"),
    *_rows(DEPLOYER, "POST", _V1 + "/services/{id}/probe"),
    # Secrets and configs
    *_rows(VIEWER, "GET", "/secrets|configs", "/secrets/{id}", "/configs/{id}"),
    *_rows(DEPLOYER, "POST", "/configs/create", "/configs/{id}/update"),
    *_rows(DEPLOYER, "DELETE", "/configs/{id}"),
    *_rows(ADMIN, "POST", "/secrets/create", "/secrets/{id}/update"),
    *_rows(ADMIN, "DELETE", "/secrets/{id}"),
    # Apps
    *_rows(VIEWER, "GET", _V1 + "/apps", _V1 + "/apps/{app}", _V1 + "/apps/{app}/history"),
    *_rows(DEPLOYER, "POST", _V1 + "/apps/{app}/binds|plan|deploy|rollback"),
    *_rows(DEPLOYER, "POST", _V1 + "/apps/{app}/versions/{number}/fail"),
    *_rows(DEPLOYER, "GET", _V1 + "/apps/{app}/removal"),
    *_rows(DEPLOYER, "DELETE", _V1 + "/apps/{app}"),
    # The ingress
    *_rows(VIEWER, "GET", _V1 + "/ingress", _V1 + "/ingress/ca|certificates"),
    *_rows(ADMIN, "POST DELETE", _V1 + "/ingress"),
    *_rows(ADMIN, "POST", _V1 + "/ingress/certificates"),
    *_rows(ADMIN, "DELETE", _V1 + "/ingress/certificates/{name}"),
    *_rows(DEPLOYER, "POST", _V1 + "/ingress/certificates/{name}/retry"),
    # Problems, and what helps
    *_rows(VIEWER, "GET", _V1 + "/problems|state", unmasked_for=VIEWER),
    *_rows(VIEWER, "GET", _V1 + "/nodes/{id}/forecast", "/shoal/usage"),
    *_rows(ADMIN, "GET", "/shoal/health-trial/{id}"),
    *_rows(VIEWER, "GET", _V1 + "/inventory/{kind}"),
    *_rows(DEPLOYER, "POST", _V1 + "/services/{id}/pause|resume|rollback|restart|change"),
    *_rows(DEPLOYER, "GET", _V1 + "/services/{id}/source|risks", _V1 + "/apps/{app}/source"),
    *_rows(DEPLOYER, "GET", _V1 + "/apps/{app}/versions/{number}/preview"),
    *_rows(DEPLOYER, "POST", _V1 + "/services/{id}/preview", _V1 + "/apps/{app}/preview"),
    *_rows(DEPLOYER, "POST", _V1 + "/services/{id}/source", _V1 + "/apps/{app}/edit"),
    *_rows(DEPLOYER, "POST", _V1 + "/services/{id}/verify", _V1 + "/apps/{app}/verify"),
    *_rows(VIEWER, "GET", _V1 + "/services/{id}/versions"),
    *_rows(DEPLOYER, "GET", _V1 + "/services/{id}/versions/{number}/preview"),
    *_rows(ADMIN, "POST", _V1 + "/services/{id}/secret"),
    *_rows(ADMIN, "POST", _V1 + "/nodes/{id}/availability|prune|remove"),
    *_rows(ADMIN, "DELETE", _V1 + "/nodes/{id}/{kind}/{name*}"),
    # Logs and metrics
    *_rows(VIEWER, "GET", "/metrics", _V1 + "/logs|charts", unmasked_for=VIEWER),
    *_rows(ADMIN, "GET", _V1 + "/host/logs|charts", "/internal/metrics"),
    # The audit log and alerts
    *_rows(VIEWER, "GET", _V1 + "/timeline|alerts"),
    *_rows(ADMIN, "GET", _V1 + "/audit", _V1 + "/host/audit"),
    *_rows(DEPLOYER, "POST DELETE", _V1 + "/alerts/silences"),
    *_rows(ADMIN, "POST", _V1 + "/alerts/channels|settings"),
    *_rows(ADMIN, "POST", _V1 + "/alerts/channels/{name}/test"),
    *_rows(ADMIN, "DELETE", _V1 + "/alerts/channels/{name}"),
    # Backups
    *_rows(ADMIN, "GET POST", _V1 + "/backup"),
    *_rows(ADMIN, "POST DELETE", _V1 + "/backup/schedule"),
    *_rows(ADMIN, "POST", _V1 + "/backup/schedule/run", _V1 + "/backup/verify"),
    *_rows(ADMIN, "POST", _V1 + "/restore"),
    *_rows(ADMIN, "GET", _V1 + "/host/assignments", _V1 + "/volume/places|restore-target|seed"),
    *_rows(ADMIN, "GET DELETE", _V1 + "/volume"),
    *_rows(ADMIN, "GET POST", _V1 + "/volume/archive"),
    *_rows(ADMIN, "POST", _V1 + "/volume/use"),
    *_rows(ADMIN, "POST", _V1 + "/volume/holds", _V1 + "/volume/holds/{id}/renew|copy|finish"),
    *_rows(ADMIN, "DELETE", _V1 + "/volume/holds/{id}"),
    # Upgrades
    *_rows(VIEWER, "GET", "/shoal/release", _V1 + "/upgrade"),
    *_rows(ADMIN, "POST", _V1 + "/upgrade/finish"),
    # Access
    *_rows(ADMIN, "GET", _V1 + "/access"),
    *_rows(ADMIN, "POST", _V1 + "/access/users", _V1 + "/dashboard/tunnel"),
    *_rows(ADMIN, "POST DELETE", _V1 + "/access/users/{name}", _V1 + "/access/oidc"),
    *_rows(ADMIN, "POST DELETE", _V1 + "/dashboard"),
)
