"""The leader's record of an unhealthy task that keeps running, such as a cluster's member."""

from datetime import datetime

from shoal.model.objects import KeyedObject


class UnhealthyMember(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Exists while a spared task is unhealthy. Keyed by `<app>/<task>`.

    Attributes:
        alone_since: since when all other members of its cluster are healthy; None while it
            must keep running.
        is_replaced: its agent is to stop it, like the unhealthy task of any other service.
    """

    table = "unhealthy-members"

    alone_since: datetime | None = None
    is_replaced: bool = False

    @property
    def app(self) -> str:
        return self.id.split("/")[1]

    @property
    def task_id(self) -> str:
        return self.id.rpartition("/")[2]
