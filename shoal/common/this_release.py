"""This version of Shoal, as version checks and a node's description have it."""

from shoal import __version__
from shoal.model.nodes.release import RELEASE_ENTRY
from shoal.model.releases import OLDEST_VERSION, Release, ways_to_upgrade

THIS_RELEASE = Release(__version__, OLDEST_VERSION)
OWN_RELEASE = (RELEASE_ENTRY, __version__)
"""This version's entry in `EngineDescription.plugins`."""
WAYS_TO_UPGRADE = ways_to_upgrade(THIS_RELEASE)
