"""The routes between the copies of a replicated volume. `route.Route` has the arguments."""

from shoal.model.api.routes.route import ADMIN, Route

# Internal; between agents
COPY_INSPECT = Route(
    "POST", "/shoal/copies/inspect", ADMIN, workers=True, audit=None, feature="replication"
)
COPY_SERVE = Route(
    "POST", "/shoal/copies/serve", ADMIN, workers=True, audit=None, feature="replication"
)
COPY_HASHES = Route(
    "POST", "/shoal/copies/hashes", ADMIN, workers=True, audit=None, feature="replication"
)
COPY_RESERVE = Route(
    "POST", "/shoal/copies/reserve", ADMIN, workers=True, audit=None, feature="replication"
)
COPY_CONFIRM = Route(
    "POST", "/shoal/copies/confirm", ADMIN, workers=True, audit=None, feature="replication"
)
COPY_SEAL = Route(
    "POST", "/shoal/copies/seal", ADMIN, workers=True, audit=None, feature="replication"
)
