"""How long the backups of volumes are kept. Pure."""

from shoal.model.errors import InvalidArgument
from shoal.model.formats.json_names import FullJSON

MAX_RETAINED = 1000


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
