"""The routes that Shoal adds to the Engine API. `route.Route` explains the arguments.

New routes go under `/shoal/v1`, and their JSON fields are PascalCase.
"""

from shoal.model.api.route import ADMIN, DEPLOYER, VIEWER, Route, Scope

# Versions and upgrades
API_VERSIONS = Route("GET", "/shoal/versions", VIEWER, scope=Scope.OPEN)
HOST_RELEASE = Route("GET", "/shoal/release", VIEWER, scope=Scope.OPEN)
HOST_PACKAGE_LIST = Route("GET", "/shoal/v1/packages", ADMIN)
HOST_PACKAGE_DOWNLOAD = Route("GET", "/shoal/v1/packages/{kind}", ADMIN, stream=True)
UPGRADE_STATUS = Route("GET", "/shoal/v1/upgrade", VIEWER, scope=Scope.OPEN)
UPGRADE_FINISH = Route("POST", "/shoal/v1/upgrade/finish", ADMIN)

# Apps
APP_LIST = Route("GET", "/shoal/v1/apps", VIEWER, stream=True, scope=Scope.HANDLER)
APP_INSPECT = Route("GET", "/shoal/v1/apps/{app}", VIEWER, stream=True)
APP_HISTORY = Route("GET", "/shoal/v1/apps/{app}/history", VIEWER, stream=True)
APP_ROLLOUT = Route("GET", "/shoal/v1/apps/{app}/rollout", VIEWER)
APP_BINDS = Route("POST", "/shoal/v1/apps/{app}/binds", DEPLOYER, stream=True)
APP_PLAN = Route("POST", "/shoal/v1/apps/{app}/plan", DEPLOYER, stream=True)
APP_DEPLOY = Route("POST", "/shoal/v1/apps/{app}/deploy", DEPLOYER, stream=True)
APP_ROLLBACK = Route("POST", "/shoal/v1/apps/{app}/rollback", DEPLOYER, stream=True)
APP_UPDATE = Route("POST", "/shoal/v1/apps/{app}/update", DEPLOYER, stream=True)
APP_PLAN_UPDATE = Route("POST", "/shoal/v1/apps/{app}/update/plan", DEPLOYER, stream=True)
APP_MARK_FAILED = Route("POST", "/shoal/v1/apps/{app}/versions/{number}/fail", DEPLOYER)
APP_NOTE_FAILED_DEPLOY = Route("POST", "/shoal/v1/apps/{app}/deploy/fail", DEPLOYER)
APP_PLAN_REMOVAL = Route("GET", "/shoal/v1/apps/{app}/removal", DEPLOYER, stream=True)
APP_REMOVE = Route("DELETE", "/shoal/v1/apps/{app}", DEPLOYER)
APP_STOP = Route("POST", "/shoal/v1/apps/{app}/stop", DEPLOYER, feature="lifecycle")
APP_START = Route("POST", "/shoal/v1/apps/{app}/start", DEPLOYER, feature="lifecycle")
APP_RESTART = Route("POST", "/shoal/v1/apps/{app}/restart", DEPLOYER, feature="lifecycle")
APP_SCALE = Route("POST", "/shoal/v1/apps/{app}/scale", DEPLOYER, feature="lifecycle")
APP_RUN = Route("POST", "/shoal/v1/apps/{app}/runs", DEPLOYER, stream=True, feature="lifecycle")
APP_RUN_START = Route(
    "POST", "/shoal/v1/apps/{app}/runs/{id}/start", DEPLOYER, feature="lifecycle"
)
FILES_UPLOAD = Route(
    "POST", "/shoal/v1/files", DEPLOYER, audit="files upload", scope=Scope.HANDLER
)
SERVICE_PROBE = Route(
    "POST", "/shoal/v1/services/{id}/probe", DEPLOYER, stream=True, scope=Scope.SERVICE
)

# Outdated images
OUTDATED_LIST = Route(
    "GET", "/shoal/v1/outdated", VIEWER, stream=True, scope=Scope.HANDLER, feature="outdated"
)
OUTDATED_CHECK = Route(
    "POST", "/shoal/v1/outdated", DEPLOYER, scope=Scope.HANDLER, feature="outdated"
)
DAILY_CHECK_ON = Route("PUT", "/shoal/v1/outdated/daily", ADMIN, feature="outdated")
DAILY_CHECK_OFF = Route("DELETE", "/shoal/v1/outdated/daily", ADMIN, feature="outdated")

# Canary releases
CANARY_LIST = Route(
    "GET", "/shoal/v1/apps/{app}/canaries", VIEWER, stream=True, feature="lifecycle"
)
CANARY_PROMOTE = Route("POST", "/shoal/v1/apps/{app}/promote", DEPLOYER, feature="lifecycle")
CANARY_ABORT = Route("POST", "/shoal/v1/apps/{app}/abort", DEPLOYER, feature="lifecycle")

# Variables and secrets of apps
SETTINGS_LIST = Route("GET", "/shoal/v1/apps/{app}/settings", VIEWER, unmasked_for=VIEWER)
SETTINGS_REVEAL = Route("GET", "/shoal/v1/apps/{app}/settings/values", DEPLOYER)
VARIABLES_CHANGE = Route("POST", "/shoal/v1/apps/{app}/variables", DEPLOYER, feature="editor")
SECRETS_CHANGE = Route("POST", "/shoal/v1/apps/{app}/secrets", DEPLOYER, feature="editor")

# Editing apps
APP_SOURCE = Route(
    "GET", "/shoal/v1/apps/{app}/source", DEPLOYER, stream=True, feature="editor"
)
APP_PREVIEW = Route("POST", "/shoal/v1/apps/{app}/preview", DEPLOYER, feature="editor")
APP_PREVIEW_VERSION = Route(
    "GET",
    "/shoal/v1/apps/{app}/versions/{number}/preview",
    DEPLOYER,
    stream=True,
    feature="editor",
)
APP_EDIT = Route("POST", "/shoal/v1/apps/{app}/edit", DEPLOYER, stream=True, feature="editor")
APP_VERIFY = Route(
    "POST", "/shoal/v1/apps/{app}/verify", DEPLOYER, stream=True, feature="editor"
)

# New apps without a project folder
APP_NEW_PREVIEW = Route("POST", "/shoal/v1/apps/{app}/new/preview", DEPLOYER, feature="editor")
APP_NEW = Route("POST", "/shoal/v1/apps/{app}/new", DEPLOYER, feature="editor")

# Domains
DOMAIN_LIST = Route(
    "GET", "/shoal/v1/apps/{app}/domains", VIEWER, stream=True, feature="editor"
)
DOMAIN_CHANGE = Route("POST", "/shoal/v1/apps/{app}/domains", DEPLOYER, feature="editor")
DASHBOARD_DOMAIN = Route(
    "GET", "/shoal/v1/dashboard/domain", ADMIN, stream=True, feature="editor"
)
DASHBOARD_DOMAIN_SET = Route("PUT", "/shoal/v1/dashboard/domain", ADMIN, feature="editor")
DASHBOARD_DOMAIN_REMOVE = Route("DELETE", "/shoal/v1/dashboard/domain", ADMIN, feature="editor")

# Editing services
SERVICE_SOURCE = Route(
    "GET",
    "/shoal/v1/services/{id}/source",
    DEPLOYER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
SERVICE_SAVE_SOURCE = Route(
    "POST", "/shoal/v1/services/{id}/source", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
SERVICE_PREVIEW = Route(
    "POST", "/shoal/v1/services/{id}/preview", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
SERVICE_VERSIONS = Route(
    "GET",
    "/shoal/v1/services/{id}/versions",
    VIEWER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
SERVICE_PREVIEW_VERSION = Route(
    "GET",
    "/shoal/v1/services/{id}/versions/{number}/preview",
    DEPLOYER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
SERVICE_VERIFY = Route(
    "POST",
    "/shoal/v1/services/{id}/verify",
    DEPLOYER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
SERVICE_RISKS = Route(
    "GET",
    "/shoal/v1/services/{id}/risks",
    DEPLOYER,
    stream=True,
    feature="editor",
    scope=Scope.SERVICE,
)
SERVICE_PAUSE = Route(
    "POST", "/shoal/v1/services/{id}/pause", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
SERVICE_RESUME = Route(
    "POST", "/shoal/v1/services/{id}/resume", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
SERVICE_ROLLBACK = Route(
    "POST", "/shoal/v1/services/{id}/rollback", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
SERVICE_RESTART = Route(
    "POST", "/shoal/v1/services/{id}/restart", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
SERVICE_CHANGE = Route(
    "POST", "/shoal/v1/services/{id}/change", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
SERVICE_SET_SPEC = Route(
    "POST", "/shoal/v1/services/{id}/spec", DEPLOYER, feature="editor", scope=Scope.SERVICE
)
SERVICE_SET_SECRET = Route("POST", "/shoal/v1/services/{id}/secret", ADMIN, feature="editor")

# Nodes
NODE_FORECAST = Route(
    "GET", "/shoal/v1/nodes/{id}/forecast", VIEWER, stream=True, feature="hosts"
)
NODE_SET_AVAILABILITY = Route(
    "POST", "/shoal/v1/nodes/{id}/availability", ADMIN, feature="hosts"
)
NODE_LABEL_FORECAST = Route(
    "POST", "/shoal/v1/nodes/{id}/labels/forecast", ADMIN, stream=True, feature="hosts"
)
NODE_PRUNE = Route("POST", "/shoal/v1/nodes/{id}/prune", ADMIN, feature="hosts")
NODE_REMOVE = Route("POST", "/shoal/v1/nodes/{id}/remove", ADMIN, feature="hosts")
NODE_REMOVE_ITEM = Route(
    "DELETE", "/shoal/v1/nodes/{id}/{kind}/{name*}", ADMIN, feature="hosts"
)
REBOOT_STATUS = Route("GET", "/shoal/v1/reboots", VIEWER, stream=True, feature="hosts")
REBOOT_PLAN = Route("POST", "/shoal/v1/reboots/plan", ADMIN, audit=None, feature="hosts")
REBOOT_START = Route("POST", "/shoal/v1/reboots", ADMIN, feature="hosts")
REBOOT_CANCEL = Route("POST", "/shoal/v1/reboots/cancel", ADMIN, feature="hosts")
REBOOT_SCHEDULE_SET = Route("POST", "/shoal/v1/reboots/schedule", ADMIN, feature="hosts")
REBOOT_SCHEDULE_REMOVE = Route("DELETE", "/shoal/v1/reboots/schedule", ADMIN, feature="hosts")
MACHINE_REBOOT_CHECK = Route("GET", "/shoal/v1/machine/reboot", ADMIN)
MACHINE_REBOOT = Route("POST", "/shoal/v1/machine/reboot", ADMIN, audit="machine reboot")
INVENTORY = Route(
    "GET",
    "/shoal/v1/inventory/{kind}",
    VIEWER,
    stream=True,
    scope=Scope.HANDLER,
    feature="hosts",
)
STANDALONE_CONTAINERS = Route(
    "GET", "/shoal/v1/containers", VIEWER, stream=True, feature="hosts"
)

# The mesh, on managers
MESH_STATUS = Route("GET", "/shoal/v1/mesh", VIEWER, stream=True, feature="mesh")
MESH_HEALTH = Route("GET", "/shoal/v1/mesh/health", VIEWER, stream=True, feature="mesh")
MESH_TOPOLOGY = Route("GET", "/shoal/v1/mesh/topology", ADMIN, feature="mesh")
MESH_JOIN_PORT = Route("PUT", "/shoal/v1/mesh/join-port", ADMIN, feature="mesh")
MESH_MEMBER_ADD = Route("POST", "/shoal/v1/mesh/members", ADMIN, feature="mesh")
MESH_MEMBER_REMOVE = Route("DELETE", "/shoal/v1/mesh/members/{address}", ADMIN, feature="mesh")

# The mesh, on every host
MESH_HOST_STATUS = Route("GET", "/shoal/v1/mesh/host", VIEWER, stream=True)
MESH_HOST_PREPARE = Route("POST", "/shoal/v1/mesh/host/key", ADMIN, audit="mesh prepare")
MESH_HOST_APPLY = Route("PUT", "/shoal/v1/mesh/host", ADMIN, audit="mesh apply")
MESH_HOST_REMOVE = Route("DELETE", "/shoal/v1/mesh/host", ADMIN)

# Ingress and certificates
INGRESS_STATUS = Route("GET", "/shoal/v1/ingress", VIEWER, scope=Scope.HANDLER)
INGRESS_ENABLE = Route("POST", "/shoal/v1/ingress", ADMIN)
INGRESS_DISABLE = Route("DELETE", "/shoal/v1/ingress", ADMIN)
FLOATING_IP_STATUS = Route("GET", "/shoal/v1/ingress/floating-ip", VIEWER, scope=Scope.OPEN)
# With `check`, it changes nothing
FLOATING_IP_SET = Route("POST", "/shoal/v1/ingress/floating-ip", ADMIN)
FLOATING_IP_REMOVE = Route("DELETE", "/shoal/v1/ingress/floating-ip", ADMIN)
INGRESS_CA = Route("GET", "/shoal/v1/ingress/ca", VIEWER, scope=Scope.OPEN)
CERTIFICATE_LIST = Route("GET", "/shoal/v1/ingress/certificates", VIEWER, scope=Scope.HANDLER)
CERTIFICATE_ADD = Route("POST", "/shoal/v1/ingress/certificates", ADMIN)
CERTIFICATE_RETRY = Route(
    "POST", "/shoal/v1/ingress/certificates/{name}/retry", DEPLOYER, scope=Scope.HANDLER
)
CERTIFICATE_REMOVE = Route("DELETE", "/shoal/v1/ingress/certificates/{name}", ADMIN)

# DNS records
DNS_STATUS = Route("GET", "/shoal/v1/dns", VIEWER, feature="dns")
DNS_CONNECT = Route("POST", "/shoal/v1/dns/zones", ADMIN, feature="dns")
DNS_DISCONNECT = Route("DELETE", "/shoal/v1/dns/zones/{zone}", ADMIN, feature="dns")
DNS_ADD = Route("POST", "/shoal/v1/dns/names", ADMIN, feature="dns")
DNS_REMOVE = Route("POST", "/shoal/v1/dns/names/remove", ADMIN, feature="dns")
DNS_PAUSE = Route("POST", "/shoal/v1/dns/pause", ADMIN, feature="dns")
DNS_RESUME = Route("POST", "/shoal/v1/dns/resume", ADMIN, feature="dns")

# Monitoring
PROBLEMS = Route(
    "GET", "/shoal/v1/problems", VIEWER, unmasked_for=VIEWER, stream=True, scope=Scope.HANDLER
)
NODE_DEPENDENCIES = Route(
    "GET", "/shoal/v1/node-dependencies", VIEWER, stream=True, scope=Scope.HANDLER
)
CHECKLIST = Route("GET", "/shoal/v1/checklist", ADMIN)
LIVE_STATE = Route(
    "GET", "/shoal/v1/state", VIEWER, unmasked_for=VIEWER, stream=True, scope=Scope.HANDLER
)
LOG_SEARCH = Route(
    "GET",
    "/shoal/v1/logs",
    VIEWER,
    unmasked_for=VIEWER,
    stream=True,
    scope=Scope.HANDLER,
    feature="observability",
)
CHARTS = Route(
    "GET",
    "/shoal/v1/charts",
    VIEWER,
    unmasked_for=VIEWER,
    stream=True,
    scope=Scope.HANDLER,
    feature="observability",
)
LOG_DRIVER_STATUS = Route("GET", "/shoal/v1/log-driver", ADMIN, feature="observability")
TIMELINE = Route("GET", "/shoal/v1/timeline", VIEWER, stream=True, scope=Scope.HANDLER)
AUDIT_LOG = Route("GET", "/shoal/v1/audit", ADMIN, stream=True)
HOST_USAGE = Route("GET", "/shoal/usage", VIEWER, stream=True)
HOST_TRAFFIC = Route(
    "POST", "/shoal/traffic", ADMIN, stream=True, audit=None, feature="traffic"
)
HOST_LOG_SEARCH = Route("GET", "/shoal/v1/host/logs", ADMIN, stream=True)
HOST_SELF_TEST = Route(
    "POST", "/shoal/v1/host/self-test", ADMIN, audit="host self-test", feature="self-test"
)
HOST_CHARTS = Route("GET", "/shoal/v1/host/charts", ADMIN)
HOST_HOURLY_CHARTS = Route("GET", "/shoal/v1/host/charts/hours", ADMIN)
HOST_AUDIT_LOG = Route("GET", "/shoal/v1/host/audit", ADMIN, stream=True)

# Alerts
ALERT_STATUS = Route("GET", "/shoal/v1/alerts", VIEWER, stream=True, scope=Scope.HANDLER)
ALERT_SETTINGS = Route("POST", "/shoal/v1/alerts/settings", ADMIN)
CHANNEL_SET = Route("POST", "/shoal/v1/alerts/channels", ADMIN)
CHANNEL_TEST = Route("POST", "/shoal/v1/alerts/channels/{name}/test", ADMIN)
CHANNEL_REMOVE = Route("DELETE", "/shoal/v1/alerts/channels/{name}", ADMIN)
SILENCE_ADD = Route("POST", "/shoal/v1/alerts/silences", DEPLOYER, scope=Scope.HANDLER)
SILENCE_REMOVE = Route("DELETE", "/shoal/v1/alerts/silences", DEPLOYER, scope=Scope.HANDLER)

# Backups of the cluster
BACKUP_STATUS = Route("GET", "/shoal/v1/backup", ADMIN)
BACKUP_CREATE = Route("POST", "/shoal/v1/backup", ADMIN, stream=True)
BACKUP_VERIFY = Route("POST", "/shoal/v1/backup/verify", ADMIN)
BACKUP_SCHEDULE = Route("POST", "/shoal/v1/backup/schedule", ADMIN)
BACKUP_SCHEDULE_CHANGE = Route("POST", "/shoal/v1/backup/schedule/change", ADMIN)
BACKUP_REVOKE_PASSPHRASES = Route("POST", "/shoal/v1/backup/schedule/revoke", ADMIN)
BACKUP_UNSCHEDULE = Route("DELETE", "/shoal/v1/backup/schedule", ADMIN)
BACKUP_RUN = Route("POST", "/shoal/v1/backup/schedule/run", ADMIN)
BACKUP_RESTORE = Route("POST", "/shoal/v1/restore", ADMIN, audit="backup restore")
TAKE_OVER_STATUS = Route("GET", "/shoal/v1/take-over", ADMIN, stream=True)
TAKE_OVER = Route("POST", "/shoal/v1/take-over", ADMIN)
RECREATE = Route("POST", "/shoal/v1/recreate", ADMIN, audit="backup recreate")
RECREATION_STATUS = Route("GET", "/shoal/v1/recreation", ADMIN, stream=True, feature="backups")
RECREATION_CONTINUE = Route("POST", "/shoal/v1/recreation", ADMIN, feature="backups")
RECREATION_RESTORE = Route("POST", "/shoal/v1/recreation/restore", ADMIN, feature="backups")
RECREATION_START = Route("POST", "/shoal/v1/recreation/start", ADMIN, feature="backups")
RECREATION_LATER_APPS = Route(
    "GET", "/shoal/v1/recreation/later-apps", ADMIN, stream=True, feature="backups"
)
RECREATION_DEFINITION = Route(
    "POST", "/shoal/v1/recreation/definition", ADMIN, stream=True, feature="backups"
)
HOST_STATE = Route("GET", "/shoal/v1/host/assignments", ADMIN)
HOST_STORE = Route("GET", "/shoal/v1/host/store", ADMIN, stream=True)
HOST_STORE_DIGEST = Route("GET", "/shoal/v1/host/store/digest", ADMIN, stream=True)
HOST_QUORUM = Route("GET", "/shoal/v1/host/quorum", ADMIN, stream=True)

# Scheduled backups of volumes, and restoring an app
VOLUME_BACKUPS_STATUS = Route(
    "GET", "/shoal/v1/backup/volumes", ADMIN, stream=True, feature="backups"
)
VOLUME_BACKUPS_SELECT = Route("PUT", "/shoal/v1/backup/volumes", ADMIN, feature="backups")
VOLUME_BACKUPS_OFF = Route("DELETE", "/shoal/v1/backup/volumes", ADMIN, feature="backups")
APP_BACKUP_STATUS = Route(
    "GET", "/shoal/v1/apps/{app}/backups/status", DEPLOYER, stream=True, feature="backups"
)
APP_BACKUP_LIST = Route(
    "GET", "/shoal/v1/apps/{app}/backups", DEPLOYER, stream=True, feature="backups"
)
APP_BACKUP_SEARCH = Route(
    "POST", "/shoal/v1/apps/{app}/backups/search", ADMIN, stream=True, feature="backups"
)
APP_BACKUP_CREATE = Route("POST", "/shoal/v1/apps/{app}/backups", DEPLOYER, feature="backups")
APP_RESTORE_TEST = Route(
    "POST", "/shoal/v1/apps/{app}/backups/test", DEPLOYER, feature="backups"
)
APP_RESTORE_PLAN = Route(
    "POST", "/shoal/v1/apps/{app}/restore/plan", DEPLOYER, stream=True, feature="backups"
)
APP_RESTORE = Route("POST", "/shoal/v1/apps/{app}/restore", DEPLOYER, feature="backups")
APP_RESTORE_STATUS = Route(
    "GET", "/shoal/v1/apps/{app}/restore", DEPLOYER, stream=True, feature="backups"
)
APP_RESTORE_CANCEL = Route(
    "DELETE", "/shoal/v1/apps/{app}/restore", DEPLOYER, feature="backups"
)
APP_DATA_ROLLBACK_PLAN = Route(
    "POST", "/shoal/v1/apps/{app}/rollback/data/plan", DEPLOYER, stream=True, feature="recovery"
)
APP_DATA_ROLLBACK = Route(
    "POST", "/shoal/v1/apps/{app}/rollback/data", DEPLOYER, stream=True, feature="recovery"
)
APP_START_EMPTY = Route(
    "POST", "/shoal/v1/apps/{app}/restore/start-empty", DEPLOYER, feature="backups"
)
DEFINITION_RESTORE_PLAN = Route(
    "POST", "/shoal/v1/apps/{app}/recovery/plan", ADMIN, stream=True, feature="recovery"
)
DEFINITION_RESTORE_VOLUMES = Route(
    "POST", "/shoal/v1/apps/{app}/recovery/volumes", ADMIN, feature="recovery"
)
DEFINITION_RESTORE_DEPLOY = Route(
    "POST", "/shoal/v1/apps/{app}/recovery/deploy", ADMIN, stream=True, feature="recovery"
)
DEFINITION_RESTORE_FOLLOW = Route(
    "POST", "/shoal/v1/apps/{app}/recovery/follow", ADMIN, stream=True, feature="recovery"
)

# Backups and moves of volumes; `?name=` selects the volume, and `&node=` another node
VOLUME_STATUS = Route("GET", "/shoal/v1/volume", ADMIN, stream=True)
VOLUME_REMOVE = Route("DELETE", "/shoal/v1/volume", ADMIN)
VOLUME_BACKUP = Route(
    "GET", "/shoal/v1/volume/archive", ADMIN, stream=True, audit="volume backup"
)
VOLUME_RESTORE = Route(
    "POST", "/shoal/v1/volume/archive", ADMIN, stream=True, audit="volume restore"
)
VOLUME_USE = Route("POST", "/shoal/v1/volume/use", ADMIN)
SHARE_FORGET = Route("DELETE", "/shoal/v1/share", ADMIN, audit="share forget")
VOLUME_PLACES = Route("GET", "/shoal/v1/volume/places", ADMIN)
VOLUME_RESTORE_TARGET = Route("GET", "/shoal/v1/volume/restore-target", ADMIN)
VOLUME_SEED_STATE = Route("GET", "/shoal/v1/volume/seed", ADMIN, stream=True)
HOLD_CREATE = Route("POST", "/shoal/v1/volume/holds", ADMIN)
HOLD_RENEW = Route("POST", "/shoal/v1/volume/holds/{id}/renew", ADMIN)
HOLD_COPY = Route("POST", "/shoal/v1/volume/holds/{id}/copy", ADMIN, stream=True)
HOLD_FINISH = Route("POST", "/shoal/v1/volume/holds/{id}/finish", ADMIN)
HOLD_RELEASE = Route("DELETE", "/shoal/v1/volume/holds/{id}", ADMIN)

# Replicated volumes
REPLICATED_VOLUME_LIST = Route(
    "GET", "/shoal/v1/replicated-volumes", VIEWER, stream=True, scope=Scope.HANDLER
)
REPLICATED_VOLUME_CONVERT = Route("POST", "/shoal/v1/replicated-volumes/replicate", ADMIN)
REPLICATED_VOLUME_MOVE = Route("POST", "/shoal/v1/replicated-volumes/move", ADMIN)
REPLICATED_VOLUME_PROMOTE = Route("POST", "/shoal/v1/replicated-volumes/promote", ADMIN)
REPLICATED_VOLUME_REMOVE = Route("DELETE", "/shoal/v1/replicated-volumes/{name}", ADMIN)

# Access control
ACCESS_STATUS = Route("GET", "/shoal/v1/access", ADMIN)
USER_ADD = Route("POST", "/shoal/v1/access/users", ADMIN)
USER_UPDATE = Route("POST", "/shoal/v1/access/users/{name}", ADMIN)
USER_REMOVE = Route("DELETE", "/shoal/v1/access/users/{name}", ADMIN)
TOKEN_LIST = Route("GET", "/shoal/v1/access/tokens", ADMIN)
TOKEN_CREATE = Route("POST", "/shoal/v1/access/tokens", ADMIN)
TOKEN_REMOVE = Route("DELETE", "/shoal/v1/access/tokens/{name}", ADMIN)
OIDC_CONFIGURE = Route("POST", "/shoal/v1/access/oidc", ADMIN)
OIDC_REMOVE = Route("DELETE", "/shoal/v1/access/oidc", ADMIN)
DASHBOARD_ENABLE = Route("POST", "/shoal/v1/dashboard", ADMIN)
DASHBOARD_DISABLE = Route("DELETE", "/shoal/v1/dashboard", ADMIN)
DASHBOARD_TUNNEL = Route("POST", "/shoal/v1/dashboard/tunnel", ADMIN, stream=True)

# From a manager to an agent
HOST_PATHS = Route("GET", "/shoal/host-paths", ADMIN)
HOST_ADDRESSES = Route("GET", "/shoal/host-addresses", ADMIN)
FLOATING_IP_REPORT = Route("GET", "/shoal/floating-ip", ADMIN)
# GETs the URL of a service from the sides of its canary; answers the statuses by side
CANARY_PROBE = Route("GET", "/shoal/canary-probe", ADMIN, stream=True)
START_CHECK = Route("GET", "/shoal/start-check", ADMIN)
# Answers the `ImageLaunch` of `image`, without pulling its layers
IMAGE_LAUNCH = Route("GET", "/shoal/image-launch", ADMIN)
# Answers the major versions at and below `directory` of `source`, a volume or host path
POSTGRES_VERSIONS = Route("GET", "/shoal/postgres-versions", ADMIN)
# Names files that the image has changed since `earlier`, but `path`'s volume hides
HIDDEN_FILES = Route("GET", "/shoal/hidden-files/{id}", ADMIN)
# Runs a health check before the first regular one; answers a `HealthCheck` or no content
HEALTH_TRIAL = Route("GET", "/shoal/health-trial/{id}", ADMIN, stream=True)
REPOSITORY_TUNNEL = Route(
    "POST", "/shoal/repository-tunnel/{id}", ADMIN, stream=True, hijacks=True, audit=None
)
JOB_BACK_UP = Route(
    "POST", "/shoal/volume-jobs/backup", ADMIN, stream=True, audit=None, feature="volume jobs"
)
JOB_STAGE = Route(
    "POST", "/shoal/volume-jobs/stage", ADMIN, stream=True, audit=None, feature="volume jobs"
)
JOB_SWITCH = Route(
    "POST", "/shoal/volume-jobs/switch", ADMIN, stream=True, audit=None, feature="volume jobs"
)
JOB_TEST = Route(
    "POST", "/shoal/volume-jobs/test", ADMIN, stream=True, audit=None, feature="volume jobs"
)
JOB_SWAP = Route(
    "POST",
    "/shoal/volume-jobs/staged/{id}/swap",
    ADMIN,
    audit="volume restore",
    feature="volume jobs",
)
COPY_SERVE = Route(
    "POST", "/shoal/copies/serve", ADMIN, workers=True, audit=None, feature="replication"
)
COPY_HASHES = Route(
    "POST", "/shoal/copies/hashes", ADMIN, workers=True, audit=None, feature="replication"
)
COPY_RESERVE = Route(
    "POST", "/shoal/copies/reserve", ADMIN, workers=True, audit=None, feature="replication"
)
COPY_CONFIRM = Route(
    "POST", "/shoal/copies/confirm", ADMIN, workers=True, audit=None, feature="replication"
)
COPY_SEAL = Route(
    "POST", "/shoal/copies/seal", ADMIN, workers=True, audit=None, feature="replication"
)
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

# From an agent to the manager on its host
MANAGER_INFO = Route("GET", "/internal/info", ADMIN)
MANAGER_METRICS = Route("GET", "/internal/metrics", ADMIN, stream=True, feature="observability")
IMAGE_NAMES_CHECK = Route("POST", "/internal/image-names", ADMIN)
IMAGE_ACCESS_CHECK = Route("POST", "/internal/image-access", ADMIN)
IMAGE_USE_CHECK = Route("GET", "/internal/image-names", ADMIN)
