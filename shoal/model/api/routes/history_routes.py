"""The routes of an app's history. `route.Route` explains the arguments."""

from shoal.model.api.routes.route import DEPLOYER, VIEWER, Route, Scope

# The history of an app
APP_HISTORY = Route("GET", "/shoal/v1/apps/{app}/history", VIEWER, stream=True)
"""List an app's versions, and why they have failed."""
APP_JOBS = Route("GET", "/shoal/v1/apps/{app}/jobs", VIEWER)
"""List an app's jobs with their runs; with `job`, only that one."""
APP_DEPENDENCIES = Route("GET", "/shoal/v1/apps/{app}/dependencies", VIEWER)
"""List the `depends_on` of each service in the newest version."""
SERVICE_OUTPUT = Route("GET", "/shoal/v1/services/{id}/output", DEPLOYER, scope=Scope.SERVICE)
"""Get the masked last lines and failed health check of `task`, or of a running task."""
