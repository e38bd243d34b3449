"""The version of Shoal that a node reports in its description. Pure."""

from shoal.model.nodes.plugins import NOTE
from shoal.model.objects import NodeDescription
from shoal.model.releases import is_too_old

RELEASE_ENTRY = f"{NOTE}release"
"""The type of the entry in `EngineDescription.plugins` that has the version."""

# COMPAT(peer 0.7): Its managers use a node's features only if the node reports their names.
_CAPABILITIES = f"{NOTE}capabilities"
_FEATURES_OF_LAST_RELEASE = """
    IMAGE_SHARING INGRESS APP_DOMAINS APP_SETTINGS APP_STOP AUTOSCALING BIND_VOLUMES CANARIES
    DASHBOARD_DOMAIN ENDPOINT_OPTIONS FURTHER_SUBNETS IMAGE_MOUNTS ONE_OFF_TASKS OVERLAP
    REPLICATED_VOLUMES SIDECARS TLS_PORTS VOLUME_BACKUPS APP_DEFINITIONS DNS_RECORDS FILE_EDITS
    FLOATING_IP FRONT_PROXIES GIT_SOURCES QUICK_ROLLOUTS RESTORE_TESTS REVIEW_APPS
    ROLLING_REBOOT VERSION_FILES DAILY_IMAGE_CHECK DATA_WORK GIT_GRANTS IMAGE_FIRST
    IMAGE_UPDATES MEMBER_HEALTH REBOOT_CHECK REDIRECTS APP_LIFECYCLE DOCKERENV VOLUME_FILES
    LAN_ROUTES GZIP_STEPS VOLUME_OPTIONS BACKUP_FILES VERIFY_LIMIT DELETE_FIRST ORDERED_RESTORES
    BACKUP_WAIT KEPT_NETWORKS LOG_CONTEXT PREPARED_MOVES MOVE_PASSES
"""
CAPABILITIES_ENTRY = (_CAPABILITIES, " ".join(_FEATURES_OF_LAST_RELEASE.split()))


def reported_version(description: NodeDescription | None) -> str:
    """Return the version in a node's description, or "" if it has none."""
    entries = dict(description.engine.plugins) if description is not None else {}
    # COMPAT(peer 0.7): It reports no version, but is the first to report this capability.
    if RELEASE_ENTRY not in entries and "MOVE_PASSES" in entries.get(_CAPABILITIES, "").split():
        return "0.7.0"
    return entries.get(RELEASE_ENTRY, "")


def needs_upgrade(description: NodeDescription | None) -> bool:
    """Whether a description comes from an agent that is too old to run beside this version."""
    if description is None or not description.engine.engine_version:
        return False  # no agent has described the node yet
    version = reported_version(description)
    return not version or is_too_old(version)
