"""The restic repositories of volumes: a node's access to one, and how long snapshots are kept.

POST /shoal/repository-tunnel/ID    from a manager to an agent: waits for a connection of the
                                    job's restic, then carries its bytes
"""

from typing_extensions import override

from shoal.model.errors import InvalidArgument
from shoal.model.formats.json_names import FullJSON

MAX_RETAINED = 1000


class RepositoryAccess(FullJSON, frozen=True, kw_only=True):
    """What a node needs to use one repository during one job.

    Attributes:
        tunnel: the ID under which the manager connects to the agent.
        token: the password of the manager's REST server.
        key: a restic password that opens only this repository.
    """

    tunnel: str
    token: str
    key: str
    read_only: bool = False

    @override
    def __repr__(self) -> str:
        return f"RepositoryAccess(tunnel={self.tunnel!r})"


class Retention(FullJSON, frozen=True, kw_only=True):
    """For how many hours, days, weeks and months that have a backup the last one is kept."""

    hourly: int = 24
    daily: int = 7
    weekly: int = 4
    monthly: int = 6


def check_retention(retention: Retention) -> None:
    counts = {name: getattr(retention, name) for name in retention.__struct_fields__}
    for name, count in counts.items():
        if not 0 <= count <= MAX_RETAINED:
            raise InvalidArgument(
                f"keep 0 to {MAX_RETAINED} {name} backups, not {count}",
                field=f"Retention.{name.title()}",
            )
    if not any(counts.values()):
        raise InvalidArgument(
            "keep at least one hourly, daily, weekly or monthly backup", field="Retention"
        )
