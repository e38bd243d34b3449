"""The routes that Shoal adds to the Engine API. `route.Route` explains the arguments.

New routes go under `/shoal/v1`, and their JSON fields are PascalCase. The headings and
docstrings here make docs/reference/api.md, which leaves out the `Internal` groups.
"""

from shoal.model.api.routes.route import ADMIN, DEPLOYER, VIEWER, Route, Scope

# Versions and upgrades
API_VERSIONS = Route("GET", "/shoal/versions", VIEWER, scope=Scope.OPEN)
"""List API versions."""
HOST_RELEASE = Route("GET", "/shoal/release", VIEWER, scope=Scope.OPEN)
"""Show this host's release."""
UPGRADE_STATUS = Route("GET", "/shoal/v1/upgrade", VIEWER, scope=Scope.OPEN)
"""Show the nodes' versions."""
UPGRADE_FINISH = Route("POST", "/shoal/v1/upgrade/finish", ADMIN)
"""Finish an upgrade."""

# Apps
APP_LIST = Route("GET", "/shoal/v1/apps", VIEWER, stream=True, scope=Scope.HANDLER)
"""List apps."""
APP_INSPECT = Route("GET", "/shoal/v1/apps/{app}", VIEWER, stream=True)
"""Inspect an app."""
APP_ROLLOUT = Route("GET", "/shoal/v1/apps/{app}/rollout", VIEWER)
"""Show the rollout."""
APP_BINDS = Route("POST", "/shoal/v1/apps/{app}/binds", DEPLOYER, stream=True)
"""List the project paths to upload."""
APP_PLAN = Route("POST", "/shoal/v1/apps/{app}/plan", DEPLOYER, stream=True)
"""Plan a deploy."""
APP_DEPLOY = Route("POST", "/shoal/v1/apps/{app}/deploy", DEPLOYER, stream=True)
"""Deploy an app."""
APP_ROLLBACK = Route("POST", "/shoal/v1/apps/{app}/rollback", DEPLOYER, stream=True)
"""Roll an app back."""
APP_UPDATE = Route("POST", "/shoal/v1/apps/{app}/update", DEPLOYER, stream=True)
"""Update the images."""
APP_PLAN_UPDATE = Route("POST", "/shoal/v1/apps/{app}/update/plan", DEPLOYER, stream=True)
"""Plan an update."""
APP_PLAN_REMOVAL = Route(
    "GET", "/shoal/v1/apps/{app}/removal", DEPLOYER, stream=True, feature="removal"
)
"""Plan an app's removal."""
APP_REMOVE = Route("DELETE", "/shoal/v1/apps/{app}", DEPLOYER, feature="removal")
"""Remove the app."""
APP_STOP = Route("POST", "/shoal/v1/apps/{app}/stop", DEPLOYER, feature="lifecycle")
"""Stop services."""
APP_START = Route("POST", "/shoal/v1/apps/{app}/start", DEPLOYER, feature="lifecycle")
"""Start services."""
APP_RESTART = Route("POST", "/shoal/v1/apps/{app}/restart", DEPLOYER, feature="lifecycle")
"""Restart services."""
APP_DOWNTIME = Route("GET", "/shoal/v1/apps/{app}/downtime", DEPLOYER, feature="lifecycle")
"""Forecast the downtime of a restart."""
APP_SCALE = Route("POST", "/shoal/v1/apps/{app}/scale", DEPLOYER, feature="lifecycle")
"""Scale services."""
APP_ACCEPT_DATA = Route(
    "POST", "/shoal/v1/apps/{app}/accept-data", DEPLOYER, feature="lifecycle"
)
"""End the warnings about interrupted first starts."""
APP_RUN = Route("POST", "/shoal/v1/apps/{app}/runs", DEPLOYER, stream=True, feature="lifecycle")
"""Create a one-off task."""
APP_RUN_START = Route(
    "POST", "/shoal/v1/apps/{app}/runs/{id}/start", DEPLOYER, feature="lifecycle"
)
"""Start a one-off task."""
FILES_UPLOAD = Route(
    "POST", "/shoal/v1/files", DEPLOYER, audit="files upload", scope=Scope.HANDLER
)
"""Upload project files."""

# Outdated images
OUTDATED_LIST = Route(
    "GET", "/shoal/v1/outdated", VIEWER, stream=True, scope=Scope.HANDLER, feature="outdated"
)
"""Show the last check for newer images."""
OUTDATED_CHECK = Route(
    "POST", "/shoal/v1/outdated", DEPLOYER, scope=Scope.HANDLER, feature="outdated"
)
"""Check the registries."""
DAILY_CHECK_ON = Route("PUT", "/shoal/v1/outdated/daily", ADMIN, feature="outdated")
"""Enable daily checks."""
DAILY_CHECK_OFF = Route("DELETE", "/shoal/v1/outdated/daily", ADMIN, feature="outdated")
"""Disable daily checks."""

# Canary releases
CANARY_LIST = Route(
    "GET", "/shoal/v1/apps/{app}/canaries", VIEWER, stream=True, feature="lifecycle"
)
"""List canaries."""
CANARY_PROMOTE = Route("POST", "/shoal/v1/apps/{app}/promote", DEPLOYER, feature="lifecycle")
"""Promote canaries."""
CANARY_ABORT = Route("POST", "/shoal/v1/apps/{app}/abort", DEPLOYER, feature="lifecycle")
"""Abort canaries."""

# Variables and secrets of apps
SETTINGS_LIST = Route("GET", "/shoal/v1/apps/{app}/settings", VIEWER, unmasked_for=VIEWER)
"""List variables and secrets, without values."""
SETTINGS_REVEAL = Route("GET", "/shoal/v1/apps/{app}/settings/values", DEPLOYER)
"""Show variables' values."""
VARIABLES_CHANGE = Route("POST", "/shoal/v1/apps/{app}/variables", DEPLOYER, feature="editor")
"""Change variables."""
SECRETS_CHANGE = Route("POST", "/shoal/v1/apps/{app}/secrets", DEPLOYER, feature="editor")
"""Change secrets."""

# Editing apps
APP_SOURCE = Route(
    "GET", "/shoal/v1/apps/{app}/source", DEPLOYER, stream=True, feature="editor"
)
"""Get the Compose file."""
APP_PREVIEW = Route("POST", "/shoal/v1/apps/{app}/preview", DEPLOYER, feature="editor")
"""Preview an edit."""
APP_PREVIEW_VERSION = Route(
    "GET",
    "/shoal/v1/apps/{app}/versions/{number}/preview",
    DEPLOYER,
    stream=True,
    feature="editor",
)
"""Preview a rollback."""
APP_EDIT = Route("POST", "/shoal/v1/apps/{app}/edit", DEPLOYER, stream=True, feature="editor")
"""Deploy an edit."""
APP_VERIFY = Route(
    "POST", "/shoal/v1/apps/{app}/verify", DEPLOYER, stream=True, feature="editor"
)
"""Verify the rollout."""
SERVICE_VERIFY = Route(
    "POST",
    "/shoal/v1/services/{id}/verify",
    DEPLOYER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
"""Verify the update; with `restored=1`, the start on a restored volume."""
APP_NEW_PREVIEW = Route("POST", "/shoal/v1/apps/{app}/new/preview", DEPLOYER, feature="editor")
"""Preview a new app."""
APP_NEW = Route("POST", "/shoal/v1/apps/{app}/new", DEPLOYER, feature="editor")
"""Create an app."""

# Domains
DOMAIN_LIST = Route(
    "GET", "/shoal/v1/apps/{app}/domains", VIEWER, stream=True, feature="editor"
)
"""List domains."""
DOMAIN_CHANGE = Route("POST", "/shoal/v1/apps/{app}/domains", DEPLOYER, feature="editor")
"""Add or remove domains."""
DASHBOARD_DOMAIN = Route(
    "GET", "/shoal/v1/dashboard/domain", ADMIN, stream=True, feature="editor"
)
"""Show the dashboard's domain."""
DASHBOARD_DOMAIN_SET = Route("PUT", "/shoal/v1/dashboard/domain", ADMIN, feature="editor")
"""Set the dashboard's domain."""
DASHBOARD_DOMAIN_REMOVE = Route("DELETE", "/shoal/v1/dashboard/domain", ADMIN, feature="editor")
"""Remove the dashboard's domain."""

# Editing services
SERVICE_SOURCE = Route(
    "GET",
    "/shoal/v1/services/{id}/source",
    DEPLOYER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
"""Get the Compose file."""
SERVICE_SAVE_SOURCE = Route(
    "POST", "/shoal/v1/services/{id}/source", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
"""Save an edit."""
SERVICE_PREVIEW = Route(
    "POST", "/shoal/v1/services/{id}/preview", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
"""Preview an edit."""
SERVICE_VERSIONS = Route(
    "GET",
    "/shoal/v1/services/{id}/versions",
    VIEWER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
"""List a service's versions."""
SERVICE_PREVIEW_VERSION = Route(
    "GET",
    "/shoal/v1/services/{id}/versions/{number}/preview",
    DEPLOYER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
"""Preview a rollback."""
SERVICE_RISKS = Route(
    "GET",
    "/shoal/v1/services/{id}/risks",
    DEPLOYER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
"""List the risks of scaling to `?replicas=`."""
SERVICE_PAUSE = Route(
    "POST", "/shoal/v1/services/{id}/pause", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
"""Pause the update."""
SERVICE_RESUME = Route(
    "POST", "/shoal/v1/services/{id}/resume", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
"""Resume the update."""
SERVICE_ROLLBACK = Route(
    "POST", "/shoal/v1/services/{id}/rollback", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
"""Roll a service back."""
SERVICE_RESTART = Route(
    "POST", "/shoal/v1/services/{id}/restart", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
"""Restart a service."""
SERVICE_CHANGE = Route(
    "POST", "/shoal/v1/services/{id}/change", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
"""Change single settings."""
SERVICE_SET_SPEC = Route(
    "POST", "/shoal/v1/services/{id}/spec", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
"""Replace the spec."""
SERVICE_SET_SECRET = Route("POST", "/shoal/v1/services/{id}/secret", ADMIN, feature="editor")
"""Set a secret."""

# Nodes
NODE_FORECAST = Route(
    "GET", "/shoal/v1/nodes/{id}/forecast", VIEWER, stream=True, feature="hosts"
)
"""Preview a node's drain or loss: `?event=drain` or `loss`. With `search=1`, the risks of a
drain include data outside volumes. `?event=removal` lists the risks of removing the node."""
NODE_SET_AVAILABILITY = Route(
    "POST", "/shoal/v1/nodes/{id}/availability", ADMIN, feature="hosts"
)
"""Set the availability. A risky drain needs `?confirmed=KIND`."""
NODE_LABEL_FORECAST = Route(
    "POST", "/shoal/v1/nodes/{id}/labels/forecast", ADMIN, stream=True, feature="hosts"
)
"""Preview a label change."""
NODE_PRUNE = Route("POST", "/shoal/v1/nodes/{id}/prune", ADMIN, feature="hosts")
"""Delete a node's build cache and all unused images."""
NODE_REMOVE = Route("POST", "/shoal/v1/nodes/{id}/remove", ADMIN, feature="hosts")
"""Remove the node. A risky removal needs `?confirmed=KIND`."""
NODE_REMOVE_ITEM = Route(
    "DELETE", "/shoal/v1/nodes/{id}/{kind}/{name*}", ADMIN, feature="hosts"
)
"""Remove an inventory item."""
REBOOT_STATUS = Route("GET", "/shoal/v1/reboots", VIEWER, stream=True, feature="hosts")
"""Show reboots."""
REBOOT_PLAN = Route("POST", "/shoal/v1/reboots/plan", ADMIN, audit=None, feature="hosts")
"""Plan a rolling reboot."""
REBOOT_START = Route("POST", "/shoal/v1/reboots", ADMIN, feature="hosts")
"""Start a rolling reboot."""
REBOOT_CANCEL = Route("POST", "/shoal/v1/reboots/cancel", ADMIN, feature="hosts")
"""Cancel the rolling reboot."""
REBOOT_SCHEDULE_SET = Route("POST", "/shoal/v1/reboots/schedule", ADMIN, feature="hosts")
"""Schedule reboots."""
REBOOT_SCHEDULE_REMOVE = Route("DELETE", "/shoal/v1/reboots/schedule", ADMIN, feature="hosts")
"""Remove the schedule."""
INVENTORY = Route(
    "GET",
    "/shoal/v1/inventory/{kind}",
    VIEWER,
    stream=True,
    scope=Scope.HANDLER,
    feature="hosts",
)
"""List images, volumes, networks, secrets or configs."""
STANDALONE_CONTAINERS = Route(
    "GET", "/shoal/v1/containers", VIEWER, stream=True, feature="hosts"
)
"""List standalone containers."""

# The mesh; the `host` routes are on every host, the others on managers
MESH_STATUS = Route("GET", "/shoal/v1/mesh", VIEWER, stream=True, feature="mesh")
"""Show the mesh."""
MESH_HEALTH = Route("GET", "/shoal/v1/mesh/health", VIEWER, stream=True, feature="mesh")
"""Show the mesh's health."""
MESH_TOPOLOGY = Route("GET", "/shoal/v1/mesh/topology", ADMIN, feature="mesh")
"""Show the mesh's topology."""
MESH_JOIN_PORT = Route("PUT", "/shoal/v1/mesh/join-port", ADMIN, feature="mesh")
"""Open or close the join port."""
MESH_HOST_STATUS = Route("GET", "/shoal/v1/mesh/host", VIEWER, stream=True)
"""Show this host's peers."""

# Internal; steps of `shoal cluster create` and `shoal node`
MESH_HOST_PREPARE = Route("POST", "/shoal/v1/mesh/host/key", ADMIN, audit="mesh prepare")
"""Prepare this host's key."""
MESH_HOST_APPLY = Route("PUT", "/shoal/v1/mesh/host", ADMIN, audit="mesh apply")
"""Configure the mesh on this host."""
MESH_HOST_REMOVE = Route("DELETE", "/shoal/v1/mesh/host", ADMIN)
"""Remove this host's mesh configuration."""

# Ingress and certificates
INGRESS_STATUS = Route("GET", "/shoal/v1/ingress", VIEWER, scope=Scope.HANDLER)
"""Show the ingress."""
INGRESS_ENABLE = Route("POST", "/shoal/v1/ingress", ADMIN)
"""Enable or configure the ingress."""
INGRESS_DISABLE = Route("DELETE", "/shoal/v1/ingress", ADMIN)
"""Disable the ingress."""
FLOATING_IP_STATUS = Route("GET", "/shoal/v1/ingress/floating-ip", VIEWER, scope=Scope.OPEN)
"""Show the floating IP."""
FLOATING_IP_SET = Route("POST", "/shoal/v1/ingress/floating-ip", ADMIN)
"""Set the floating IP; `?check=1` is a dry run."""
FLOATING_IP_REMOVE = Route("DELETE", "/shoal/v1/ingress/floating-ip", ADMIN)
"""Remove the floating IP."""
INGRESS_CA = Route("GET", "/shoal/v1/ingress/ca", VIEWER, scope=Scope.OPEN)
"""Get the root certificate."""
CERTIFICATE_LIST = Route("GET", "/shoal/v1/ingress/certificates", VIEWER, scope=Scope.HANDLER)
"""List certificates."""
CERTIFICATE_ADD = Route("POST", "/shoal/v1/ingress/certificates", ADMIN)
"""Add a certificate."""
CERTIFICATE_RETRY = Route(
    "POST", "/shoal/v1/ingress/certificates/{name}/retry", DEPLOYER, scope=Scope.HANDLER
)
"""Retry a certificate order."""
CERTIFICATE_REMOVE = Route("DELETE", "/shoal/v1/ingress/certificates/{name}", ADMIN)
"""Remove a certificate."""

# DNS records
DNS_STATUS = Route("GET", "/shoal/v1/dns", VIEWER, feature="dns")
"""Show zones and names."""
DNS_CONNECT = Route("POST", "/shoal/v1/dns/zones", ADMIN, feature="dns")
"""Connect a zone."""
DNS_DISCONNECT = Route("DELETE", "/shoal/v1/dns/zones/{zone}", ADMIN, feature="dns")
"""Disconnect a zone."""
DNS_ADD = Route("POST", "/shoal/v1/dns/names", ADMIN, feature="dns")
"""Add names."""
DNS_REMOVE = Route("POST", "/shoal/v1/dns/names/remove", ADMIN, feature="dns")
"""Remove names."""
DNS_PAUSE = Route("POST", "/shoal/v1/dns/pause", ADMIN, feature="dns")
"""Pause updates."""
DNS_RESUME = Route("POST", "/shoal/v1/dns/resume", ADMIN, feature="dns")
"""Resume updates."""

# Monitoring
PROBLEMS = Route(
    "GET", "/shoal/v1/problems", VIEWER, unmasked_for=VIEWER, stream=True, scope=Scope.HANDLER
)
"""List [problems](docs/reference/problems.md). Without `notes=1`, the `Note` of a fix is also
in its `Label`, or as a comment in an empty `Command`."""
NODE_DEPENDENCIES = Route(
    "GET", "/shoal/v1/node-dependencies", VIEWER, stream=True, scope=Scope.HANDLER
)
"""List single points of failure."""
CHECKLIST = Route("GET", "/shoal/v1/checklist", ADMIN)
"""Show the production checklist."""
LIVE_STATE = Route(
    "GET", "/shoal/v1/state", VIEWER, unmasked_for=VIEWER, stream=True, scope=Scope.HANDLER
)
"""Stream the cluster's state."""
LOG_SEARCH = Route(
    "GET",
    "/shoal/v1/logs",
    VIEWER,
    unmasked_for=VIEWER,
    stream=True,
    scope=Scope.HANDLER,
    feature="observability",
)
"""Search logs."""
REQUEST_SEARCH = Route(
    "GET",
    "/shoal/v1/requests",
    DEPLOYER,
    stream=True,
    scope=Scope.HANDLER,
    feature="observability",
)
"""Search the requests that the ingress has recorded."""
CHARTS = Route(
    "GET",
    "/shoal/v1/charts",
    VIEWER,
    unmasked_for=VIEWER,
    stream=True,
    scope=Scope.HANDLER,
    feature="observability",
)
"""Get chart data."""
LOG_DRIVER_STATUS = Route("GET", "/shoal/v1/log-driver", ADMIN, feature="observability")
"""Show the log driver."""
TIMELINE = Route("GET", "/shoal/v1/timeline", VIEWER, stream=True, scope=Scope.HANDLER)
"""List activity."""
AUDIT_LOG = Route("GET", "/shoal/v1/audit", ADMIN, stream=True)
"""Read the audit log."""
HOST_USAGE = Route("GET", "/shoal/usage", VIEWER, stream=True)
"""Show this host's usage."""
HOST_SELF_TEST = Route(
    "POST", "/shoal/v1/host/self-test", ADMIN, audit="host self-test", feature="self-test"
)
"""Test this host."""
HOST_AUDIT_LOG = Route("GET", "/shoal/v1/host/audit", ADMIN, stream=True)
"""Read this host's audit log."""

# Alerts
ALERT_STATUS = Route("GET", "/shoal/v1/alerts", VIEWER, stream=True, scope=Scope.HANDLER)
"""List alerts."""
ALERT_SETTINGS = Route("POST", "/shoal/v1/alerts/settings", ADMIN)
"""Change the alert settings."""
CHANNEL_SET = Route("POST", "/shoal/v1/alerts/channels", ADMIN)
"""Set a channel."""
CHANNEL_TEST = Route("POST", "/shoal/v1/alerts/channels/{name}/test", ADMIN)
"""Test a channel."""
CHANNEL_REMOVE = Route("DELETE", "/shoal/v1/alerts/channels/{name}", ADMIN)
"""Remove a channel."""
SILENCE_ADD = Route("POST", "/shoal/v1/alerts/silences", DEPLOYER, scope=Scope.HANDLER)
"""Add a silence."""
SILENCE_REMOVE = Route("DELETE", "/shoal/v1/alerts/silences", DEPLOYER, scope=Scope.HANDLER)
"""Remove a silence."""

# Cluster backups
BACKUP_STATUS = Route("GET", "/shoal/v1/backup", ADMIN)
"""Show the status of cluster backups."""
BACKUP_CREATE = Route("POST", "/shoal/v1/backup", ADMIN, stream=True)
"""Create and download a cluster backup."""
BACKUP_VERIFY = Route("POST", "/shoal/v1/backup/verify", ADMIN)
"""Verify a backup."""
BACKUP_SCHEDULE = Route("POST", "/shoal/v1/backup/schedule", ADMIN)
"""Set the schedule."""
BACKUP_SCHEDULE_CHANGE = Route("POST", "/shoal/v1/backup/schedule/change", ADMIN)
"""Change the schedule."""
BACKUP_REVOKE_PASSPHRASES = Route("POST", "/shoal/v1/backup/schedule/revoke", ADMIN)
"""Revoke old passphrases."""
BACKUP_UNSCHEDULE = Route("DELETE", "/shoal/v1/backup/schedule", ADMIN)
"""Remove the schedule."""
BACKUP_RUN = Route("POST", "/shoal/v1/backup/schedule/run", ADMIN)
"""Back up now."""
BACKUP_RESTORE = Route("POST", "/shoal/v1/restore", ADMIN, audit="backup restore")
"""Restore the cluster."""
TAKE_OVER_STATUS = Route("GET", "/shoal/v1/take-over", ADMIN, stream=True)
"""Show what a restored cluster has paused."""
TAKE_OVER = Route("POST", "/shoal/v1/take-over", ADMIN)
"""Take over from the old cluster, and resume what is paused."""

# Internal; steps of the commands that recreate, restore or recover a cluster
RECREATE = Route("POST", "/shoal/v1/recreate", ADMIN, audit="backup recreate")
"""Recreate a cluster on new hosts."""
RECREATION_STATUS = Route("GET", "/shoal/v1/recreation", ADMIN, stream=True, feature="backups")
"""Show the recreation."""
RECREATION_CONTINUE = Route("POST", "/shoal/v1/recreation", ADMIN, feature="backups")
"""Continue the recreation."""
RECREATION_RESTORE = Route("POST", "/shoal/v1/recreation/restore", ADMIN, feature="backups")
"""Restore an app's data."""
RECREATION_START = Route("POST", "/shoal/v1/recreation/start", ADMIN, feature="backups")
"""Start the apps."""
RECREATION_LATER_APPS = Route(
    "GET", "/shoal/v1/recreation/later-apps", ADMIN, stream=True, feature="backups"
)
"""List apps deployed after the backup."""
RECREATION_DEFINITION = Route(
    "POST", "/shoal/v1/recreation/definition", ADMIN, stream=True, feature="backups"
)
"""Restore an app deployed after the backup."""
HOST_STATE = Route("GET", "/shoal/v1/host/assignments", ADMIN)
"""List this host's workloads."""
HOST_QUORUM = Route("GET", "/shoal/v1/host/quorum", ADMIN, stream=True)
"""Show this host's view of the quorum."""

# App backups
VOLUME_BACKUPS_STATUS = Route(
    "GET", "/shoal/v1/backup/volumes", ADMIN, stream=True, feature="backups"
)
"""Show all volume backups."""
VOLUME_BACKUPS_SELECT = Route("PUT", "/shoal/v1/backup/volumes", ADMIN, feature="backups")
"""Select the volumes to back up."""
VOLUME_BACKUPS_OFF = Route("DELETE", "/shoal/v1/backup/volumes", ADMIN, feature="backups")
"""Disable volume backups."""
APP_BACKUP_STATUS = Route(
    "GET", "/shoal/v1/apps/{app}/backups/status", DEPLOYER, stream=True, feature="backups"
)
"""Show the status of an app's backups."""
RUNNING_COPIES = Route(
    "GET", "/shoal/v1/copies", DEPLOYER, stream=True, scope=Scope.HANDLER, feature="backups"
)
"""List the running backups, restores and moves with their progress; `?app=` selects one app."""
APP_BACKUP_LIST = Route(
    "GET", "/shoal/v1/apps/{app}/backups", DEPLOYER, stream=True, feature="backups"
)
"""List backups."""
APP_BACKUP_SEARCH = Route(
    "POST", "/shoal/v1/apps/{app}/backups/search", ADMIN, stream=True, feature="backups"
)
"""List another destination's backups."""
APP_BACKUP_FILES = Route(
    "GET", "/shoal/v1/apps/{app}/backups/files", DEPLOYER, stream=True, feature="backups"
)
"""List `?path=` in the backup of `&volume=`; `&backup=` or `&at=` chooses an earlier one.

With `&all=1`, all pages follow, each as a line.
"""
APP_BACKUP_ARCHIVE = Route(
    "GET", "/shoal/v1/apps/{app}/backups/archive", DEPLOYER, stream=True, feature="backups"
)
"""Download a path in a backup as a tar archive; with `&raw=1`, a file's content."""
APP_BACKUP_CREATE = Route("POST", "/shoal/v1/apps/{app}/backups", DEPLOYER, feature="backups")
"""Back up now."""
APP_RESTORE_TEST = Route(
    "POST", "/shoal/v1/apps/{app}/backups/test", DEPLOYER, feature="backups"
)
"""Test a restore."""
APP_RESTORE_PLAN = Route(
    "POST", "/shoal/v1/apps/{app}/restore/plan", DEPLOYER, stream=True, feature="backups"
)
"""Plan a restore."""
APP_RESTORE = Route("POST", "/shoal/v1/apps/{app}/restore", DEPLOYER, feature="backups")
"""Restore data."""
APP_RESTORE_STATUS = Route(
    "GET", "/shoal/v1/apps/{app}/restore", DEPLOYER, stream=True, feature="backups"
)
"""Show the restore."""
APP_RESTORE_CANCEL = Route(
    "DELETE", "/shoal/v1/apps/{app}/restore", DEPLOYER, feature="backups"
)
"""Cancel the restore."""
APP_DATA_ROLLBACK_PLAN = Route(
    "POST", "/shoal/v1/apps/{app}/rollback/data/plan", DEPLOYER, stream=True, feature="recovery"
)
"""Plan a rollback with data."""
APP_DATA_ROLLBACK = Route(
    "POST", "/shoal/v1/apps/{app}/rollback/data", DEPLOYER, stream=True, feature="recovery"
)
"""Roll back with data."""
APP_START_EMPTY = Route(
    "POST", "/shoal/v1/apps/{app}/restore/start-empty", DEPLOYER, feature="backups"
)
"""Start services with empty volumes after a failed restore."""

# Internal; steps of `shoal app restore --deploy`
DEFINITION_RESTORE_PLAN = Route(
    "POST", "/shoal/v1/apps/{app}/recovery/plan", ADMIN, stream=True, feature="recovery"
)
"""Plan restoring the app's definition."""
DEFINITION_RESTORE_VOLUMES = Route(
    "POST", "/shoal/v1/apps/{app}/recovery/volumes", ADMIN, feature="recovery"
)
"""Restore the definition's volumes."""
DEFINITION_RESTORE_DEPLOY = Route(
    "POST", "/shoal/v1/apps/{app}/recovery/deploy", ADMIN, stream=True, feature="recovery"
)
"""Deploy the definition."""
DEFINITION_RESTORE_FOLLOW = Route(
    "POST", "/shoal/v1/apps/{app}/recovery/follow", ADMIN, stream=True, feature="recovery"
)
"""Follow the definition's deploy."""

# Volumes; `?name=` selects the volume, and `&node=` another node
VOLUME_STATUS = Route("GET", "/shoal/v1/volume", ADMIN, stream=True)
"""Inspect the volume `?name=`, optionally on `&node=`; with `&measure=1`, also its size."""
VOLUME_REMOVE = Route("DELETE", "/shoal/v1/volume", ADMIN)
"""Remove a volume."""
VOLUME_BACKUP = Route(
    "GET", "/shoal/v1/volume/archive", ADMIN, stream=True, audit="volume backup"
)
"""Download a volume's files. With `&member=1`, its containers are never paused."""
VOLUME_RESTORE = Route(
    "POST", "/shoal/v1/volume/archive", ADMIN, stream=True, audit="volume restore"
)
"""Replace a volume's files; keep the former ones as the new volume `&keep=`."""
VOLUME_USE = Route("POST", "/shoal/v1/volume/use", ADMIN)
"""Use an outdated copy."""
SHARE_FORGET = Route("DELETE", "/shoal/v1/share", ADMIN, audit="share forget")
"""Forget a network share."""

# Internal; steps of `shoal volume`'s commands
VOLUME_PLACES = Route("GET", "/shoal/v1/volume/places", ADMIN)
"""List a volume's nodes."""
VOLUME_RESTORE_TARGET = Route("GET", "/shoal/v1/volume/restore-target", ADMIN)
"""Choose a restore's node."""
HOLD_CREATE = Route("POST", "/shoal/v1/volume/holds", ADMIN)
"""Create a hold, which stops a volume's tasks for a copy."""
HOLD_RENEW = Route("POST", "/shoal/v1/volume/holds/{id}/renew", ADMIN)
"""Renew a hold."""
HOLD_COPY = Route("POST", "/shoal/v1/volume/holds/{id}/copy", ADMIN, stream=True)
"""Copy the volume."""
VOLUME_MOVE_PASS = Route("POST", "/shoal/v1/volume/move-pass", ADMIN, stream=True)
"""Copy a volume's changes to the node that it moves to, and stream the progress."""
HOLD_FINISH = Route("POST", "/shoal/v1/volume/holds/{id}/finish", ADMIN)
"""Release a hold, and pin the services to the copy's node; `starts=1` also begins `start`."""
HOLD_START = Route("POST", "/shoal/v1/volume/holds/{id}/start", ADMIN)
"""Start and judge the apps of a restored volume, once for each hold; list their restores."""
HOLD_RELEASE = Route("DELETE", "/shoal/v1/volume/holds/{id}", ADMIN)
"""Release a hold without moving the services."""

# Replicated volumes
REPLICATED_VOLUME_LIST = Route(
    "GET", "/shoal/v1/replicated-volumes", VIEWER, stream=True, scope=Scope.HANDLER
)
"""List replicated volumes."""
REPLICATED_VOLUME_CONVERT = Route("POST", "/shoal/v1/replicated-volumes/replicate", ADMIN)
"""Convert a volume."""
REPLICATED_VOLUME_MOVE = Route("POST", "/shoal/v1/replicated-volumes/move", ADMIN)
"""Move a copy."""
REPLICATED_VOLUME_PROMOTE = Route("POST", "/shoal/v1/replicated-volumes/promote", ADMIN)
"""Promote a copy."""
REPLICATED_VOLUME_REMOVE = Route("DELETE", "/shoal/v1/replicated-volumes/{name}", ADMIN)
"""Remove a volume."""

# Access control
ACCESS_STATUS = Route("GET", "/shoal/v1/access", ADMIN)
"""List users and settings."""
USER_ADD = Route("POST", "/shoal/v1/access/users", ADMIN)
"""Add a user."""
USER_UPDATE = Route("POST", "/shoal/v1/access/users/{name}", ADMIN)
"""Change a user."""
USER_REMOVE = Route("DELETE", "/shoal/v1/access/users/{name}", ADMIN)
"""Remove a user."""
TOKEN_LIST = Route("GET", "/shoal/v1/access/tokens", ADMIN)
"""List tokens."""
TOKEN_CREATE = Route("POST", "/shoal/v1/access/tokens", ADMIN)
"""Create a token."""
TOKEN_REMOVE = Route("DELETE", "/shoal/v1/access/tokens/{name}", ADMIN)
"""Revoke a token."""
OIDC_CONFIGURE = Route("POST", "/shoal/v1/access/oidc", ADMIN)
"""Configure single sign-on."""
OIDC_REMOVE = Route("DELETE", "/shoal/v1/access/oidc", ADMIN)
"""Disable single sign-on."""
DASHBOARD_ENABLE = Route("POST", "/shoal/v1/dashboard", ADMIN)
"""Enable the dashboard; get a sign-in link."""
DASHBOARD_DISABLE = Route("DELETE", "/shoal/v1/dashboard", ADMIN)
"""Disable the dashboard."""

# Internal; steps of other commands
SERVICE_PROBE = Route(
    "POST", "/shoal/v1/services/{id}/probe", DEPLOYER, stream=True, scope=Scope.SERVICE
)
"""Probe URLs and ports."""
DASHBOARD_TUNNEL = Route("POST", "/shoal/v1/dashboard/tunnel", ADMIN, stream=True)
"""Tunnel to the dashboard."""
HOST_PACKAGE_LIST = Route("GET", "/shoal/v1/packages", ADMIN)
"""List this host's packages."""
HOST_PACKAGE_DOWNLOAD = Route("GET", "/shoal/v1/packages/{kind}", ADMIN, stream=True)
"""Download a package."""
APP_OTHER_FOLDERS = Route("GET", "/shoal/v1/apps/{app}/other-folders", DEPLOYER)
"""List the project folders that a new app's folder may have been renamed from."""
APP_MARK_FAILED = Route("POST", "/shoal/v1/apps/{app}/versions/{number}/fail", DEPLOYER)
"""Mark a version failed."""
APP_NOTE_FAILED_DEPLOY = Route("POST", "/shoal/v1/apps/{app}/deploy/fail", DEPLOYER)
"""Record a failed deploy."""
APP_REMOVAL_WAIT = Route(
    "GET", "/shoal/v1/apps/{app}/removal/wait", DEPLOYER, feature="removal"
)
"""Say what the removal of an app waits for."""
APP_COPY = Route(
    "POST", "/shoal/v1/apps/{app}/copies", DEPLOYER, stream=True, feature="lifecycle"
)
"""Create a container for copying files to or from a service's volumes."""
FILES_LAYERS = Route("GET", "/shoal/v1/files", DEPLOYER, scope=Scope.HANDLER)
"""List the layers of project files that the caller need not upload again."""
MACHINE_REBOOT_CHECK = Route("GET", "/shoal/v1/machine/reboot", ADMIN)
"""Check whether this host can reboot."""
MACHINE_REBOOT = Route("POST", "/shoal/v1/machine/reboot", ADMIN, audit="machine reboot")
"""Reboot this host."""
MESH_MEMBER_ADD = Route("POST", "/shoal/v1/mesh/members", ADMIN, feature="mesh")
"""Admit a host."""
MESH_MEMBER_REMOVE = Route("DELETE", "/shoal/v1/mesh/members/{address}", ADMIN, feature="mesh")
"""Remove a mesh member that is not a node."""

# Internal; from a manager to an agent, or between agents
HOST_TRAFFIC = Route(
    "POST", "/shoal/traffic", ADMIN, stream=True, audit=None, feature="traffic"
)
HOST_LOG_SEARCH = Route("GET", "/shoal/v1/host/logs", ADMIN, stream=True)
HOST_REQUEST_SEARCH = Route("GET", "/shoal/v1/host/requests", ADMIN, stream=True)
HOST_RESPONSE_TIMES = Route("GET", "/shoal/v1/host/response-times", ADMIN)
HOST_HOURLY_RESPONSE_TIMES = Route("GET", "/shoal/v1/host/response-times/hours", ADMIN)
HOST_CHARTS = Route("GET", "/shoal/v1/host/charts", ADMIN)
HOST_HOURLY_CHARTS = Route("GET", "/shoal/v1/host/charts/hours", ADMIN)
HOST_STORE = Route("GET", "/shoal/v1/host/store", ADMIN, stream=True)
HOST_STORE_DIGEST = Route("GET", "/shoal/v1/host/store/digest", ADMIN, stream=True)
VOLUME_SEED_STATE = Route("GET", "/shoal/v1/volume/seed", ADMIN, stream=True)
# Answers the `VolumeUsers` of each `name` and `path`
VOLUME_DOCKERENV = Route("GET", "/shoal/v1/volume/dockerenv", ADMIN)
HOST_PATHS = Route("GET", "/shoal/host-paths", ADMIN)
HOST_ADDRESSES = Route("GET", "/shoal/host-addresses", ADMIN)
# Answers the `FirewallFinding`s of `shoal doctor`
HOST_FIREWALLS = Route("GET", "/shoal/host-firewalls", ADMIN)
FLOATING_IP_REPORT = Route("GET", "/shoal/floating-ip", ADMIN)
# GETs the URL of a service from the sides of its canary; answers the statuses by side
CANARY_PROBE = Route("GET", "/shoal/canary-probe", ADMIN, stream=True)
START_CHECK = Route("GET", "/shoal/start-check", ADMIN)
# Answers the TCP ports on which a container accepts connections from other containers;
# with `own`, the TCP and UDP ports that its own processes have opened, on any address;
# with `use`, a `PortUse` that has those ports
LISTENING_PORTS = Route("GET", "/shoal/listening-ports/{id}", ADMIN)
# Answers the paths of the databases in a container's writable volumes and host paths
MOUNTED_DATABASES = Route("GET", "/shoal/mounted-databases/{id}", ADMIN)
# Runs a health check before the first regular one; answers a `HealthCheck` or no content
HEALTH_TRIAL = Route("GET", "/shoal/health-trial/{id}", ADMIN, stream=True)
REPOSITORY_TUNNEL = Route(
    "POST", "/shoal/repository-tunnel/{id}", ADMIN, stream=True, hijacks=True, audit=None
)


def _volume_job(path: str, audit: str | None = None, *, stream: bool = True) -> Route:
    path = f"/shoal/volume-jobs/{path}"
    return Route("POST", path, ADMIN, stream=stream, audit=audit, feature="volume jobs")


JOB_BACK_UP = _volume_job("backup")
JOB_STAGE = _volume_job("stage")
JOB_SWITCH = _volume_job("switch")
JOB_TEST = _volume_job("test")
JOB_EMPTY = _volume_job("empty", "volume restore")
JOB_SWAP = _volume_job("staged/{id}/swap", "volume restore", stream=False)


def _move_step(path: str, audit: str | None = None, *, stream: bool = True) -> Route:
    path = f"/shoal/volume-moves/{path}"
    return Route("POST", path, ADMIN, stream=stream, audit=audit, feature="volume moves")


MOVE_LIST = _move_step("list")
MOVE_SEND = _move_step("send", "volume backup")
MOVE_RECEIVE = _move_step("receive")
MOVE_LABELS = _move_step("labels", stream=False)
MOVE_SWAP = _move_step("swap", "volume restore", stream=False)
IMAGE_ALLOW = Route("GET", "/shoal/images/allow", ADMIN)
IMAGE_ALLOW_RELAY = Route("GET", "/shoal/images/relay", ADMIN)
IMAGE_LAYERS = Route("GET", "/shoal/images/layers", ADMIN)
IMAGE_COPY = Route("POST", "/shoal/images/copy", ADMIN)
TAG_DIGEST = Route("GET", "/shoal/images/tag-digest", ADMIN, stream=True)
TAG_VERSIONS = Route("GET", "/shoal/images/tag-versions", ADMIN, stream=True)
BUILD_STEP_LIST = Route("GET", "/shoal/images/steps", ADMIN)
BUILD_STEP_ALLOW = Route("GET", "/shoal/images/steps/{digest}/allow", ADMIN)
PLUGIN_COPY_INSPECT = Route("GET", "/shoal/plugins/copies", ADMIN)
PLUGIN_COPY_INSTALL = Route("POST", "/shoal/plugins/copies", ADMIN, audit=None)
PLUGIN_COPY_REMOVE = Route("DELETE", "/shoal/plugins/copies", ADMIN, audit=None)

# Internal; from an agent to the manager on its host
MANAGER_INFO = Route("GET", "/internal/info", ADMIN)
MANAGER_METRICS = Route("GET", "/internal/metrics", ADMIN, stream=True, feature="observability")
IMAGE_NAMES_CHECK = Route("POST", "/internal/image-names", ADMIN)
IMAGE_ACCESS_CHECK = Route("POST", "/internal/image-access", ADMIN)
IMAGE_USE_CHECK = Route("GET", "/internal/image-names", ADMIN)
