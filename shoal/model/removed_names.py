"""Names that users could once write, and their successors. Pure.

A removed name is refused with its successor. Each row has a step in the upgrade guide.
"""

REMOVED_NAMES = {
    "shoal deploy": {"--host": "--domain"},
    "services": {"x-shoal-host": "x-shoal-domain"},
}
"""By the command, or by the section of a Compose file, in which the name was written."""


def removal_advice(place: str, name: str) -> str:
    """Return what to write instead of a name, or "" if it is not a removed one.

    >>> removal_advice("shoal deploy", "--host")
    'it was removed: use --domain instead'
    """
    successor = REMOVED_NAMES.get(place, {}).get(name)
    return f"it was removed: use {successor} instead" if successor else ""
