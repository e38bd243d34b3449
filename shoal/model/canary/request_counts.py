"""The counts that a canary's record and its status share."""

from shoal.model.formats.json_names import FullJSON


class RequestCounts(FullJSON, frozen=True, kw_only=True):
    """The requests that the old or the new version has answered during a canary."""

    requests: int = 0
    failed: int = 0
    slow: int = 0
