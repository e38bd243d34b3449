"""The routes of the Docker Engine API. `route.Route` explains the arguments.

Routes that write services, secrets or configs need no `Check`: a deployer's changes are checked
when they are written to the store. Only a route that Docker lacks has a docstring, which lists
it in docs/reference/api.md.
"""

from shoal.model.api.routes.route import ADMIN, DEPLOYER, VIEWER, Check, Route, Scope

# System
PING = Route(
    "GET", "/_ping", VIEWER, unmasked_for=VIEWER, read_only_socket=True, scope=Scope.OPEN
)
PING_HEAD = Route("HEAD", "/_ping", VIEWER, unmasked_for=VIEWER, scope=Scope.OPEN)
VERSION = Route(
    "GET", "/version", VIEWER, workers=True, read_only_socket=True, scope=Scope.OPEN
)
INFO = Route("GET", "/info", VIEWER, read_only_socket=True, scope=Scope.OPEN)
EVENTS = Route("GET", "/events", VIEWER, read_only_socket=True, stream=True, scope=Scope.LIST)
DISK_USAGE = Route("GET", "/system/df", VIEWER, unmasked_for=ADMIN, read_only_socket=True)
METRICS = Route(
    "GET", "/metrics", VIEWER, unmasked_for=VIEWER, read_only_socket=True, stream=True
)
"""Get Prometheus [metrics](docs/reference/metrics.md)."""

# Containers
CONTAINER_LIST = Route(
    "GET", "/containers/json", VIEWER, read_only_socket=True, scope=Scope.LIST
)
CONTAINER_CREATE = Route("POST", "/containers/create", DEPLOYER, Check.NEW_CONTAINER)
CONTAINER_PRUNE = Route("POST", "/containers/prune", ADMIN)
CONTAINER_INSPECT = Route(
    "GET", "/containers/{id}/json", VIEWER, read_only_socket=True, scope=Scope.CONTAINER
)
CONTAINER_TOP = Route(
    "GET", "/containers/{id}/top", VIEWER, read_only_socket=True, scope=Scope.CONTAINER
)
CONTAINER_STATS = Route(
    "GET",
    "/containers/{id}/stats",
    VIEWER,
    read_only_socket=True,
    stream=True,
    scope=Scope.CONTAINER,
)
CONTAINER_CHANGES = Route(
    "GET", "/containers/{id}/changes", VIEWER, read_only_socket=True, scope=Scope.CONTAINER
)
CONTAINER_LOGS = Route(
    "GET",
    "/containers/{id}/logs",
    VIEWER,
    unmasked_for=VIEWER,
    read_only_socket=True,
    stream=True,
    scope=Scope.CONTAINER,
)
CONTAINER_START = Route("POST", "/containers/{id}/start", DEPLOYER, Check.CONTAINER)
CONTAINER_STOP = Route(
    "POST", "/containers/{id}/stop", DEPLOYER, Check.CONTAINER, scope=Scope.CONTAINER
)
CONTAINER_RESTART = Route(
    "POST", "/containers/{id}/restart", DEPLOYER, Check.CONTAINER, scope=Scope.CONTAINER
)
CONTAINER_KILL = Route(
    "POST", "/containers/{id}/kill", DEPLOYER, Check.CONTAINER, scope=Scope.CONTAINER
)
CONTAINER_PAUSE = Route("POST", "/containers/{id}/pause", DEPLOYER, Check.CONTAINER)
CONTAINER_UNPAUSE = Route("POST", "/containers/{id}/unpause", DEPLOYER, Check.CONTAINER)
CONTAINER_RENAME = Route("POST", "/containers/{id}/rename", DEPLOYER, Check.CONTAINER)
CONTAINER_RESIZE = Route(
    "POST",
    "/containers/{id}/resize",
    DEPLOYER,
    Check.CONTAINER,
    audit=None,
    scope=Scope.CONTAINER,
)
CONTAINER_UPDATE = Route(
    "POST", "/containers/{id}/update", DEPLOYER, Check.CONTAINER, json=True
)
CONTAINER_WAIT = Route(
    "POST", "/containers/{id}/wait", DEPLOYER, stream=True, audit=None, scope=Scope.CONTAINER
)
CONTAINER_REMOVE = Route("DELETE", "/containers/{id}", DEPLOYER, Check.CONTAINER)
CONTAINER_ATTACH = Route(
    "POST",
    "/containers/{id}/attach",
    DEPLOYER,
    Check.CONTAINER,
    stream=True,
    hijacks=True,
    scope=Scope.CONTAINER,
)
CONTAINER_ATTACH_WEBSOCKET = Route(
    "GET",
    "/containers/{id}/attach/ws",
    DEPLOYER,
    Check.CONTAINER,
    stream=True,
    hijacks=True,
    audit="container attach",
    scope=Scope.CONTAINER,
)
CONTAINER_FORWARD = Route(
    "POST",
    "/containers/{id}/forward",
    DEPLOYER,
    Check.CONTAINER,
    stream=True,
    hijacks=True,
    scope=Scope.CONTAINER,
)
"""Forward a port."""
CONTAINER_COMMIT = Route(
    "POST", "/commit", DEPLOYER, Check.COMMITTED_CONTAINER, json=True, audit="container commit"
)

# Container names with slashes; such as `/web` or the link `web/db`
CONTAINER_INSPECT_BY_PATH = Route("GET", "/containers/{id*}/json", ADMIN)
CONTAINER_REMOVE_BY_PATH = Route("DELETE", "/containers/{id*}", ADMIN)

# Files of containers
ARCHIVE_STAT = Route(
    "HEAD", "/containers/{id}/archive", DEPLOYER, Check.CONTAINER, scope=Scope.CONTAINER
)
ARCHIVE_GET = Route(
    "GET",
    "/containers/{id}/archive",
    DEPLOYER,
    Check.CONTAINER,
    stream=True,
    audit="container cp-out",
    scope=Scope.CONTAINER,
)
ARCHIVE_PUT = Route(
    "PUT",
    "/containers/{id}/archive",
    DEPLOYER,
    Check.CONTAINER,
    audit="container cp-in",
    scope=Scope.CONTAINER,
)
CONTAINER_EXPORT = Route(
    "GET",
    "/containers/{id}/export",
    DEPLOYER,
    Check.CONTAINER,
    stream=True,
    audit="container export",
)
CONTAINER_FILES = Route(
    "GET",
    "/containers/{id}/files",
    DEPLOYER,
    Check.CONTAINER,
    audit="container list-files",
    scope=Scope.CONTAINER,
)
"""List a directory."""

# Execs
EXEC_CREATE = Route(
    "POST", "/containers/{id}/exec", DEPLOYER, Check.NEW_EXEC, json=True, scope=Scope.CONTAINER
)
EXEC_START = Route(
    "POST",
    "/exec/{id}/start",
    DEPLOYER,
    Check.EXEC,
    stream=True,
    hijacks=True,
    json=True,
    audit=None,
    scope=Scope.EXEC,
)
EXEC_RESIZE = Route(
    "POST", "/exec/{id}/resize", DEPLOYER, Check.EXEC, audit=None, scope=Scope.EXEC
)
EXEC_INSPECT = Route("GET", "/exec/{id}/json", VIEWER, read_only_socket=True, scope=Scope.EXEC)

# Images; `shoal.model.access.image_names` limits the names that a deployer may set
IMAGE_LIST = Route("GET", "/images/json", VIEWER, read_only_socket=True)
IMAGE_INSPECT = Route(
    "GET", "/images/{name*}/json", VIEWER, read_only_socket=True, scope=Scope.IMAGE
)
IMAGE_HISTORY = Route("GET", "/images/{name*}/history", VIEWER, read_only_socket=True)
IMAGE_SAVE = Route("GET", "/images/{name*}/get", DEPLOYER, stream=True, audit="image save")
IMAGE_SAVE_SEVERAL = Route("GET", "/images/get", DEPLOYER, stream=True, audit="image save")
IMAGE_LOAD = Route("POST", "/images/load", DEPLOYER)
IMAGE_TAG = Route("POST", "/images/{name*}/tag", DEPLOYER)
IMAGE_PRUNE = Route("POST", "/images/prune", DEPLOYER)
IMAGE_REMOVE = Route("DELETE", "/images/{name*}", DEPLOYER)

# Registries
REGISTRY_LOGIN = Route("POST", "/auth", DEPLOYER, audit="registry login", scope=Scope.OPEN)
IMAGE_SEARCH = Route("GET", "/images/search", DEPLOYER)
IMAGE_PULL = Route("POST", "/images/create", DEPLOYER, stream=True, audit="image pull")
IMAGE_PUSH = Route("POST", "/images/{name*}/push", DEPLOYER, stream=True)
DISTRIBUTION_INSPECT = Route("GET", "/distribution/{name*}/json", DEPLOYER, scope=Scope.IMAGE)

# Internal; the OCI distribution API, through which nodes pull images from each other
MANIFEST_GET = Route("GET", "/v2/{name*}/manifests/{digest}", ADMIN, workers=True, stream=True)
MANIFEST_HEAD = Route(
    "HEAD", "/v2/{name*}/manifests/{digest}", ADMIN, workers=True, stream=True
)
BLOB_GET = Route("GET", "/v2/{name*}/blobs/{digest}", ADMIN, workers=True, stream=True)
BLOB_HEAD = Route("HEAD", "/v2/{name*}/blobs/{digest}", ADMIN, workers=True, stream=True)

# Builds; the builder confines those of deployers
BUILD = Route(
    "POST",
    "/build",
    DEPLOYER,
    Check.BUILD,
    stream=True,
    audit="image build",
    feature="builder",
    scope=Scope.HANDLER,
)
BUILD_CANCEL = Route("POST", "/build/cancel", DEPLOYER, feature="builder")
BUILD_PRUNE = Route("POST", "/build/prune", DEPLOYER)
BUILDKIT_GRPC = Route(
    "POST",
    "/grpc",
    DEPLOYER,
    stream=True,
    hijacks=True,
    audit="build connect",
    feature="builder",
    scope=Scope.HANDLER,
)
BUILDKIT_SESSION = Route(
    "POST",
    "/session",
    DEPLOYER,
    stream=True,
    hijacks=True,
    audit=None,
    feature="builder",
    scope=Scope.HANDLER,
)

# Volumes; their options may hold a file server's password
VOLUME_LIST = Route(
    "GET", "/volumes", VIEWER, unmasked_for=ADMIN, read_only_socket=True, scope=Scope.LIST
)
VOLUME_INSPECT = Route(
    "GET",
    "/volumes/{name}",
    VIEWER,
    unmasked_for=ADMIN,
    read_only_socket=True,
    scope=Scope.VOLUME,
)
VOLUME_INSPECT_BY_PATH = Route("GET", "/volumes/{name*}", VIEWER, unmasked_for=ADMIN)
VOLUME_CREATE = Route("POST", "/volumes/create", DEPLOYER, Check.NEW_VOLUME, unmasked_for=ADMIN)
VOLUME_PRUNE = Route("POST", "/volumes/prune", ADMIN)
VOLUME_REMOVE = Route("DELETE", "/volumes/{name*}", DEPLOYER, Check.VOLUME, scope=Scope.VOLUME)

# Networks
NETWORK_LIST = Route("GET", "/networks", VIEWER, read_only_socket=True, scope=Scope.LIST)
NETWORK_LIST_WITH_SLASH = Route("GET", "/networks/", VIEWER)
NETWORK_INSPECT = Route(
    "GET", "/networks/{id}", VIEWER, read_only_socket=True, scope=Scope.NETWORK
)
NETWORK_CREATE = Route(
    "POST", "/networks/create", DEPLOYER, Check.NEW_NETWORK, scope=Scope.HANDLER
)
NETWORK_CONNECT = Route("POST", "/networks/{id}/connect", DEPLOYER, Check.CONNECTED_CONTAINER)
NETWORK_DISCONNECT = Route(
    "POST", "/networks/{id}/disconnect", DEPLOYER, Check.CONNECTED_CONTAINER
)
NETWORK_PRUNE = Route("POST", "/networks/prune", ADMIN)
NETWORK_REMOVE = Route("DELETE", "/networks/{id}", DEPLOYER, Check.NETWORK, scope=Scope.NETWORK)

# Plugins
PLUGIN_LIST = Route("GET", "/plugins", VIEWER, unmasked_for=ADMIN)
PLUGIN_INSPECT = Route("GET", "/plugins/{name*}/json", VIEWER, unmasked_for=ADMIN)
PLUGIN_PRIVILEGES = Route("GET", "/plugins/privileges", ADMIN)
PLUGIN_PULL = Route("POST", "/plugins/pull", ADMIN)
PLUGIN_CREATE = Route("POST", "/plugins/create", ADMIN)
PLUGIN_ENABLE = Route("POST", "/plugins/{name*}/enable", ADMIN)
PLUGIN_DISABLE = Route("POST", "/plugins/{name*}/disable", ADMIN)
PLUGIN_UPGRADE = Route("POST", "/plugins/{name*}/upgrade", ADMIN)
PLUGIN_SET = Route("POST", "/plugins/{name*}/set", ADMIN)
PLUGIN_PUSH = Route("POST", "/plugins/{name*}/push", ADMIN)
PLUGIN_REMOVE = Route("DELETE", "/plugins/{name*}", ADMIN)

# The cluster; `GET /swarm` shows the join tokens
SWARM_INSPECT = Route("GET", "/swarm", ADMIN)
SWARM_INIT = Route("POST", "/swarm/init", ADMIN)
SWARM_JOIN = Route("POST", "/swarm/join", ADMIN)
SWARM_LEAVE = Route("POST", "/swarm/leave", ADMIN)
SWARM_UPDATE = Route("POST", "/swarm/update", ADMIN)
SWARM_UNLOCK = Route("POST", "/swarm/unlock", ADMIN)
SWARM_UNLOCK_KEY = Route("GET", "/swarm/unlockkey", ADMIN)
SWARM_SET_MANAGERS = Route("POST", "/swarm/managers", ADMIN)
"""Set the managers' addresses."""

# Nodes
NODE_LIST = Route("GET", "/nodes", VIEWER, read_only_socket=True, stream=True, scope=Scope.OPEN)
NODE_INSPECT = Route(
    "GET", "/nodes/{id}", VIEWER, read_only_socket=True, stream=True, scope=Scope.OPEN
)
NODE_UPDATE = Route("POST", "/nodes/{id}/update", ADMIN)
NODE_REMOVE = Route("DELETE", "/nodes/{id}", ADMIN)

# Services and tasks
SERVICE_LIST = Route(
    "GET", "/services", VIEWER, read_only_socket=True, stream=True, scope=Scope.LIST
)
SERVICE_INSPECT = Route(
    "GET", "/services/{id}", VIEWER, read_only_socket=True, stream=True, scope=Scope.SERVICE
)
SERVICE_LOGS = Route(
    "GET",
    "/services/{id}/logs",
    VIEWER,
    unmasked_for=VIEWER,
    read_only_socket=True,
    stream=True,
    scope=Scope.SERVICE,
)
SERVICE_CREATE = Route("POST", "/services/create", DEPLOYER, scope=Scope.HANDLER)
SERVICE_UPDATE = Route("POST", "/services/{id}/update", DEPLOYER, scope=Scope.SERVICE)
SERVICE_REMOVE = Route("DELETE", "/services/{id}", DEPLOYER, scope=Scope.SERVICE)
TASK_LIST = Route("GET", "/tasks", VIEWER, read_only_socket=True, stream=True, scope=Scope.LIST)
TASK_INSPECT = Route(
    "GET", "/tasks/{id}", VIEWER, read_only_socket=True, stream=True, scope=Scope.TASK
)
TASK_LOGS = Route(
    "GET",
    "/tasks/{id}/logs",
    VIEWER,
    unmasked_for=VIEWER,
    read_only_socket=True,
    stream=True,
    scope=Scope.TASK,
)

# Secrets and configs; of deployers, only those who are limited to apps may write secrets
SECRET_LIST = Route(
    "GET", "/secrets", VIEWER, read_only_socket=True, stream=True, scope=Scope.LIST
)
SECRET_INSPECT = Route(
    "GET", "/secrets/{id}", VIEWER, read_only_socket=True, stream=True, scope=Scope.SECRET
)
SECRET_CREATE = Route(
    "POST", "/secrets/create", ADMIN, role_in_apps=DEPLOYER, scope=Scope.HANDLER
)
SECRET_UPDATE = Route(
    "POST", "/secrets/{id}/update", ADMIN, role_in_apps=DEPLOYER, scope=Scope.SECRET
)
SECRET_REMOVE = Route(
    "DELETE", "/secrets/{id}", ADMIN, role_in_apps=DEPLOYER, scope=Scope.SECRET
)
CONFIG_LIST = Route("GET", "/configs", VIEWER, stream=True, scope=Scope.LIST)
CONFIG_INSPECT = Route("GET", "/configs/{id}", VIEWER, stream=True, scope=Scope.CONFIG)
CONFIG_CREATE = Route("POST", "/configs/create", DEPLOYER, scope=Scope.HANDLER)
CONFIG_UPDATE = Route("POST", "/configs/{id}/update", DEPLOYER, scope=Scope.CONFIG)
CONFIG_REMOVE = Route("DELETE", "/configs/{id}", DEPLOYER, scope=Scope.CONFIG)

# Not implemented; these answer 501
CHECKPOINT_LIST = Route("GET", "/containers/{id}/checkpoints", ADMIN)
CHECKPOINT_CREATE = Route("POST", "/containers/{id}/checkpoints", ADMIN)
CHECKPOINT_REMOVE = Route("DELETE", "/containers/{id}/checkpoints", ADMIN)
VOLUME_UPDATE = Route("PUT", "/volumes/{name}", ADMIN)
PLUGIN_UNKNOWN_ACTION = Route("POST", "/plugins/{rest*}", ADMIN)
