"""Single changes of a service, and editing services and apps as Compose files.

POST /shoal/v1/services/ID/pause       stops a rollout where it is
POST /shoal/v1/services/ID/resume
POST /shoal/v1/services/ID/rollback
POST /shoal/v1/services/ID/restart
POST /shoal/v1/services/ID/change      ServiceChange
POST /shoal/v1/services/ID/secret      SecretChange
GET  /shoal/v1/services/ID/source      Source; `?version=previous` for the spec before
POST /shoal/v1/services/ID/preview     Source -> Preview; changes nothing
GET  /shoal/v1/apps/APP/source         Source; `?version=N` for a kept version
POST /shoal/v1/apps/APP/preview        Source -> Preview; changes nothing
GET  /shoal/v1/apps/APP/versions/N/preview    the Preview of a rollback
"""

from shoal.model.app_api import PlannedChange
from shoal.model.json_names import FullJSON, SwarmJSON
from shoal.model.problems import Request

SERVICES_PATH = "/shoal/v1/services"


class ServiceChange(SwarmJSON, frozen=True, kw_only=True):
    """What to set; the rest of the spec stays. The login is for the image's registry."""

    replicas: int | None = None
    image: str | None = None
    username: str | None = None
    password: str | None = None


class SecretChange(SwarmJSON, frozen=True, kw_only=True):
    """Gives the service a new secret with `value`, in the place of its secret `name`."""

    name: str
    value: str


class Source(FullJSON, frozen=True, kw_only=True):
    """A Compose file. An edit is refused if the specs have changed since `base` was read."""

    text: str
    base: str = ""


class Preview(FullJSON, frozen=True, kw_only=True):
    """What an edit or a rollback would do.

    Attributes:
        difference: lines of a unified diff, which begin with ` `, `-`, `+` or `@`.
        requests: carry it out, in this order; none if nothing would change.
    """

    difference: tuple[str, ...]
    changes: tuple[PlannedChange, ...]
    notices: tuple[str, ...]
    requests: tuple[Request, ...]
