"""How the API shows the autoscaling of a service. Pure."""

from datetime import datetime

from shoal.model.formats.json_names import FullJSON


class ScalingEvent(FullJSON, frozen=True, kw_only=True):
    """A change from `before` to `after` replicas, and why it was made."""

    time: datetime
    before: int
    after: int
    reason: str


class ScalingStatus(FullJSON, frozen=True, kw_only=True):
    """The settings and the recent decisions of an autoscaled service.

    Attributes:
        cpu: the target per replica in percent; 0 for none.
        requests: the target per replica in requests a second; 0 for none.
        idle_seconds: the time without requests before it sleeps; 0 if it never does.
        replicas: how many it should have now.
        manual: a user's `scale` overrides the settings.
        summary: the limits and targets, or the override; it follows the word "autoscaling".
        events: the last changes, the oldest first.
    """

    min: int
    max: int
    cpu: float = 0.0
    requests: float = 0.0
    idle_seconds: int = 0
    replicas: int = 0
    manual: bool = False
    asleep: bool = False
    summary: str = ""
    events: tuple[ScalingEvent, ...] = ()
