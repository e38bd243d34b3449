"""The routes of `shoal top` and `shoal df`. `route.Route` explains the arguments."""

from shoal.model.api.routes.route import ADMIN, VIEWER, Route, Scope

# Monitoring
USAGE_LOAD = Route(
    "GET", "/shoal/v1/usage/load", VIEWER, stream=True, scope=Scope.HANDLER, feature="usage"
)
"""Rank apps and nodes by CPU and memory."""
USAGE_DISK = Route(
    "GET", "/shoal/v1/usage/disk", VIEWER, stream=True, scope=Scope.HANDLER, feature="usage"
)
"""Show what uses the disks."""

# Internal; from a manager to an agent
HOST_LOAD = Route("GET", "/shoal/v1/host/load", ADMIN, stream=True)
HOST_DISK = Route("GET", "/shoal/v1/host/disk", ADMIN, stream=True, feature="disk usage")
