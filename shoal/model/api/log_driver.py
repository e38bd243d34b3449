"""`GET /shoal/v1/log-driver`: the cluster's log driver, and the services that do not use it."""

from shoal.model.formats.json_names import FullJSON


class LogDriverStatus(FullJSON, frozen=True, kw_only=True):
    """The services are given by name. `driver` is empty if the cluster sets none.

    Attributes:
        own: services that have log settings of their own.
        outdated: services with tasks from before the last change of the setting.
    """

    driver: str
    own: tuple[str, ...]
    outdated: tuple[str, ...]
