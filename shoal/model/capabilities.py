"""The features of Shoal that a node reports as implemented. Pure.

The report is a plugin entry of the node's description. Managers of every version store that
unchanged, so it is also correct behind an older manager and after a downgrade.

COMPAT(peer 0.1): Only a manager of 0.1 shows the entry in `docker node inspect`.
"""

from enum import Enum
from functools import lru_cache

from shoal.model.nodes.plugins import NOTE
from shoal.model.objects import Node


class Capability(Enum):
    """A feature, with its first release and its name in messages. Never rename a member.

    COMPAT(peer 0.5): Each member stands for the nodes before its first release.
    """

    IMAGE_SHARING = "0.2", "sharing images"
    INGRESS = "0.2", "the ingress"
    APP_DOMAINS = "0.3", "shoal domain add"
    APP_SETTINGS = "0.3", "storing variables and secrets"
    APP_STOP = "0.3", "stopping an app"
    AUTOSCALING = "0.3", "x-shoal-scale"
    BIND_VOLUMES = "0.3", "a writable bind of the project's folder"
    CANARIES = "0.3", "a canary"
    DASHBOARD_DOMAIN = "0.3", "a domain for the dashboard"
    ENDPOINT_OPTIONS = "0.3", "a fixed address or an interface setting"
    FURTHER_SUBNETS = "0.3", "a further subnet"
    IMAGE_MOUNTS = "0.3", "a read-only bind of the project's folder, or an image mount"
    ONE_OFF_TASKS = "0.3", "a one-off task"
    OVERLAP = "0.3", "x-shoal-overlap"
    REPLICATED_VOLUMES = "0.3", "a replicated volume"
    SIDECARS = "0.3", "a namespace of another service"
    TLS_PORTS = "0.3", "a domain for a port with its own TLS"
    VOLUME_BACKUPS = "0.3", "a scheduled backup of volumes"
    APP_DEFINITIONS = "0.4", "restoring an app without its project"
    DNS_RECORDS = "0.4", "shoal dns"
    FILE_EDITS = "0.4", "updating untracked files in a volume that the app has written to"
    FLOATING_IP = "0.4", "a floating IP"
    FRONT_PROXIES = "0.4", "a proxy in front of the ingress"
    GIT_SOURCES = "0.4", "shoal git"
    QUICK_ROLLOUTS = "0.4", "a rollback of all replicas at once, or the early end of a deploy"
    RESTORE_TESTS = "0.4", "a restore test"
    REVIEW_APPS = "0.4", "a review app"
    ROLLING_REBOOT = "0.4", "a rolling reboot"
    VERSION_FILES = "0.4", "Compose files that are stored only with their version"
    DAILY_IMAGE_CHECK = "0.5", "a daily check for outdated images"
    DATA_WORK = "0.5", "a rollout that backs up or replaces data"
    GIT_GRANTS = "0.5", "a grant or registry login of a git source"
    IMAGE_FIRST = "0.5", "an update that fetches its image before it stops a task"
    IMAGE_UPDATES = "0.5", "updating to moved image tags"
    MEMBER_HEALTH = "0.5", "keeping an unhealthy member of a cluster"
    REBOOT_CHECK = "0.5", "a reboot that waits for apt"
    REDIRECTS = "0.5", "x-shoal-redirect-from"
    APP_LIFECYCLE = "0.6", "Docker's lifecycle for the containers of an app"
    DOCKERENV = "0.6", "the label shoal.dockerenv"
    VOLUME_FILES = "0.6", "a copy without a running task"
    LAN_ROUTES = "0.6", "the default route of a macvlan or ipvlan network"
    GZIP_STEPS = "0.6", "sharing compressed build steps"
    VOLUME_OPTIONS = "0.6", "changing the options of a volume"
    BACKUP_FILES = "0.7", "reading files from a backup"
    VERIFY_LIMIT = "0.7", "a limit for the checks of backups"
    DELETE_FIRST = "0.7", "a restore with --delete-first"
    ORDERED_RESTORES = "0.7", "a restore that keeps the order of depends_on"
    BACKUP_WAIT = "0.7", "--backup-wait"
    KEPT_NETWORKS = "0.7", "keeping a dropped network or alias for old tasks"
    LOG_CONTEXT = "0.7", "the context of a log line"
    PREPARED_MOVES = "0.7", "a rebalance that fetches its image before it stops a task"
    MOVE_PASSES = "0.7", "copying a volume before its services stop"

    def __init__(self, since: str, wording: str) -> None:
        self.since = since
        self.wording = wording


_ENTRY_TYPE = f"{NOTE}capabilities"
OWN_CAPABILITIES = (_ENTRY_TYPE, " ".join(capability.name for capability in Capability))
"""This release's entry in `EngineDescription.plugins`."""


def reported_capabilities(node: Node) -> frozenset[Capability] | None:
    """Return what a node reports, without names of later releases; None if it has no report."""
    entries = node.description.engine.plugins if node.description is not None else ()
    return next((_parsed(names) for kind, names in entries if kind == _ENTRY_TYPE), None)


@lru_cache(maxsize=16)
def _parsed(names: str) -> frozenset[Capability]:
    return frozenset(filter(None, map(Capability.__members__.get, names.split())))
