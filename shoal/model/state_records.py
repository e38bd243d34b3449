"""Names of the JSON records in a host's state directory, for their owners and `shoal doctor`.

Files with a spare copy are in `shoal.common.cluster.vital_files`.
"""

ROLES = "roles.json"
JOURNAL = "agent.json"
SHARES = "shares.json"
PLUGIN_LISTS = "plugin-lists.json"

CONTAINERS, CONTAINER = "containers", "container.json"
NETWORKS = "networks"
PLUGINS, PLUGIN = "plugins", "plugin.json"
PLUGIN_VOLUMES = "plugin-volumes"
VOLUMES, VOLUME, OUTDATED = "volumes", "volume.json", "outdated.json"

JSON_OBJECTS = (
    ROLES,
    JOURNAL,
    SHARES,
    PLUGIN_LISTS,
    f"{NETWORKS}/**/*.json",
    f"{PLUGINS}/*/{PLUGIN}",
    f"{PLUGIN_VOLUMES}/*.json",
    f"{VOLUMES}/*/{VOLUME}",
    f"{VOLUMES}/*/{OUTDATED}",
)
"""Glob patterns of the records that are one JSON object. A container's is a file of lines."""
