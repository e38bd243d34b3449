"""Every route of the API: what it takes, and a good example of it.

`tests/unit/.../test_bad_input.py` holds the tables against the routers, so that a new route
declares here what it must refuse.
"""

from typing import Any

import msgspec

from agent.api.attach_exec_logs import ExecStart
from agent.api.networks.connect import ConnectRequest, DisconnectRequest
from agent.api.volumes import VolumeCreate
from agent.cluster.join_and_leave import JoinRequest
from agent.engine.container_update import ContainerUpdate
from agent.engine.execs import ExecCreate
from shoal.model import backup
from shoal.model.access import api as access
from shoal.model.access.image_names import NameChanges
from shoal.model.api import volume_transfer as volumes
from shoal.model.api.alerts import ChannelSpec, SettingsSpec, SilenceSpec
from shoal.model.api.apps import DeployRequest, RollbackRequest
from shoal.model.api.hosts import AvailabilityChange
from shoal.model.api.services import SecretChange, ServiceChange, Source
from shoal.model.container import ContainerConfig, ContainerCreate
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.certificates import CA_ROUTE, CERTIFICATES_ROUTE, OwnCertificate
from shoal.model.spec.cluster import ClusterSpec, InitRequest, UnlockRequest
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec

Model = type[msgspec.Struct]


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One route.

    Attributes:
        path: where to ask; what it names is there, but for `nosuch`.
        query: names of parameters whose values are read.
        filters: it takes `filters`.
        model: of its body; `body` is a good one.
    """

    route: str
    path: str = ""
    query: tuple[str, ...] = ()
    filters: bool = False
    model: Model | None = None
    body: Any = None


def _get(pattern: str, path: str = "", **more: Any) -> Entry:
    return Entry(route=f"GET {pattern}", path=path or pattern, **more)


def _post(pattern: str, path: str = "", **more: Any) -> Entry:
    return Entry(route=f"POST {pattern}", path=path or pattern, **more)


def _delete(pattern: str, path: str, **more: Any) -> Entry:
    return Entry(route=f"DELETE {pattern}", path=path, **more)


_VOLUME_FILES = (
    _get(volumes.VOLUME_PATH, query=("name",)),
    _delete(volumes.VOLUME_PATH, volumes.VOLUME_PATH + "?name=nosuch"),
    _get(volumes.ARCHIVE_PATH, volumes.ARCHIVE_PATH + "?name=nosuch"),
    _post(volumes.ARCHIVE_PATH),
    _post(volumes.USE_PATH, volumes.USE_PATH + "?name=nosuch"),
)
SERVICE: dict[str, Any] = {
    "Name": "web",
    "Labels": {"a": "b"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "busybox:latest",
            "Env": ["A=b"],
            "Mounts": [{"Type": "bind", "Source": "/tmp", "Target": "/x", "BindOptions": {}}],
            "Healthcheck": {"Test": ["CMD", "true"]},
            "Hosts": ["192.0.2.1 a"],
            "Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 2}],
            "CapabilityAdd": ["NET_ADMIN"],
            "Privileges": {"Seccomp": {}, "AppArmor": {}},
            "DNSConfig": {
                "Nameservers": ["192.0.2.1"],
                "Search": ["a"],
                "Options": ["ndots:1"],
            },
            "Sysctls": {"net.ipv4.ip_forward": "1"},
        },
        "Resources": {
            "Limits": {"NanoCPUs": 1_000_000_000},
            "Reservations": {
                "GenericResources": [{"DiscreteResourceSpec": {"Kind": "a", "Value": 1}}]
            },
        },
        "RestartPolicy": {"Condition": "any"},
        "Placement": {
            "Constraints": ["node.labels.never==x"],
            "Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.a"}}],
        },
        "LogDriver": {"Name": "json-file", "Options": {"max-size": "1m"}},
    },
    "Mode": {"Replicated": {"Replicas": 1}},
    "UpdateConfig": {"Parallelism": 1},
    "RollbackConfig": {"Parallelism": 1},
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]},
}
NETWORK = {"Name": "bad", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.5.0.0/24"}]}}
BRIDGE = {**NETWORK, "Driver": "bridge"}
PAYLOAD = {"Name": "bad", "Data": "YQ==", "Labels": {"a": "b"}}
CONTAINER: dict[str, Any] = {
    "Image": "busybox",
    "Cmd": ["true"],
    "Env": ["A=b"],
    "Labels": {"a": "b"},
    "ExposedPorts": {"80/tcp": {}},
    "Healthcheck": {"Test": ["CMD", "true"]},
    "Volumes": {"/v": {}},
    "HostConfig": {
        "Binds": ["/tmp:/t"],
        "PortBindings": {"80/tcp": [{"HostPort": "0"}]},
        "LogConfig": {"Type": "json-file", "Config": {"max-size": "1m"}},
        "Mounts": [{"Type": "tmpfs", "Target": "/y", "TmpfsOptions": {"Options": [["exec"]]}}],
        "Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 2}],
        "Devices": [{"PathOnHost": "/dev/null"}],
        "DeviceCgroupRules": ["c 42:* rwm"],
        "Dns": ["192.0.2.1"],
        "ExtraHosts": ["a:192.0.2.1"],
        "Sysctls": {"net.ipv4.ip_forward": "1"},
        "Tmpfs": {"/w": "size=1m"},
    },
    "NetworkingConfig": {"EndpointsConfig": {"bridge": {}}},
}

CLUSTER = (
    _get("/shoal/versions"),
    _get("/shoal/v1/apps", query=("all",)),
    _post("/shoal/v1/apps/{app}/versions/{number}/fail", "/shoal/v1/apps/a/versions/1/fail"),
    _post("/shoal/v1/services/{id}/probe", "/shoal/v1/services/nosuch/probe"),
    _get("/shoal/v1/apps/{app}", "/shoal/v1/apps/nosuch"),
    _get("/shoal/v1/apps/{app}/removal", "/shoal/v1/apps/nosuch/removal"),
    _delete("/shoal/v1/apps/{app}", "/shoal/v1/apps/nosuch"),
    _get("/shoal/v1/apps/{app}/history", "/shoal/v1/apps/nosuch/history"),
    *(
        _post(
            f"/shoal/v1/apps/{{app}}/{verb}",
            f"/shoal/v1/apps/nosuch/{verb}",
            model=model,
            body=body,
        )
        for verb, model, body in (
            ("binds", DeployRequest, {"Document": {}}),
            ("plan", DeployRequest, {"Document": {}}),
            ("deploy", DeployRequest, {"Document": {}}),
            ("rollback", RollbackRequest, {"Version": 1}),
        )
    ),
    _get("/swarm"),
    _post("/swarm/init", model=InitRequest, body={"Spec": {"Name": "default"}}),
    _post("/swarm/join", model=JoinRequest, body={"RemoteAddrs": ["192.0.2.1:2377"]}),
    _post("/swarm/leave"),
    _post("/swarm/update", query=("version",), model=ClusterSpec, body={"Name": "default"}),
    _get("/swarm/unlockkey"),
    _get("/shoal/v1/alerts"),
    # These bodies are refused, so that the shared cluster sends nothing and stays as it is.
    _post("/shoal/v1/alerts/channels", model=ChannelSpec, body={"Kind": "mail", "URL": "a"}),
    _post("/shoal/v1/alerts/silences", model=SilenceSpec, body={"Match": "nosuch"}),
    _post("/shoal/v1/alerts/settings", model=SettingsSpec, body={"Delay": "a", "Link": "a"}),
    _post("/shoal/v1/alerts/channels/{name}/test", "/shoal/v1/alerts/channels/nosuch/test"),
    _delete("/shoal/v1/alerts/channels/{name}", "/shoal/v1/alerts/channels/nosuch"),
    _delete("/shoal/v1/alerts/silences", "/shoal/v1/alerts/silences?match=nosuch"),
    _get("/shoal/v1/audit", query=("limit", "since", "until")),
    _get("/shoal/v1/timeline", query=("limit", "since", "until")),
    *_VOLUME_FILES,
    _get(volumes.PLACES_PATH, query=("name",)),
    _get(volumes.RESTORE_TARGET_PATH, query=("name",)),
    _post(volumes.HOLDS_PATH, model=volumes.HoldRequest, body={"Volumes": []}),
    _delete(volumes.HOLDS_PATH + "/{id}", volumes.HOLDS_PATH + "/nosuch"),
    *(
        _post(f"{volumes.HOLDS_PATH}/{{id}}/{verb}", f"{volumes.HOLDS_PATH}/nosuch/{verb}")
        for verb in ("renew", "copy", "finish")
    ),
    _get(backup.BACKUP_PATH),
    _post(backup.BACKUP_PATH, body={}),
    _post(backup.VERIFY_PATH),
    _post(backup.RUN_PATH),
    _post(
        backup.SCHEDULE_PATH,
        model=backup.ScheduleRequest,
        body={"Spec": {"Cron": "never", "Destination": {}, "Keep": 0}, "Credentials": {}},
    ),
    _delete(backup.SCHEDULE_PATH, backup.SCHEDULE_PATH),
    _get("/shoal/v1/upgrade"),
    _post("/shoal/v1/upgrade/finish"),
    _get("/shoal/v1/ingress"),
    # No node has the label, so that nothing is started or pulled.
    _post(
        "/shoal/v1/ingress", model=IngressSpec, body={"NodeLabel": "a=b", "Traefik": "/nosuch"}
    ),
    _delete("/shoal/v1/ingress", "/shoal/v1/ingress"),
    _post("/swarm/unlock", model=UnlockRequest, body={"UnlockKey": "x"}),
    _get(access.ACCESS_PATH),
    # The examples are refused in the end, so that no port opens and no provider is asked.
    _post(access.USERS_PATH, model=access.UserRequest, body={"role": "viewer"}),
    _post(access.USERS_PATH + "/{name}", access.USERS_PATH + "/nosuch"),
    _delete(access.USERS_PATH + "/{name}", access.USERS_PATH + "/nosuch"),
    _post(access.OIDC_PATH, model=access.OidcSpec, body={"issuer": "none"}),
    _delete(access.OIDC_PATH, access.OIDC_PATH),
    _post(access.DASHBOARD_PATH, body={"user": "nosuch"}),
    _delete(access.DASHBOARD_PATH, access.DASHBOARD_PATH),
    _post(access.TUNNEL_PATH),
    _get("/shoal/v1/services/{id}/source", "/shoal/v1/services/nosuch/source"),
    _get(
        "/shoal/v1/services/{id}/risks", "/shoal/v1/services/nosuch/risks", query=("replicas",)
    ),
    _get("/shoal/v1/services/{id}/versions", "/shoal/v1/services/nosuch/versions"),
    _get(
        "/shoal/v1/services/{id}/versions/{number}/preview",
        "/shoal/v1/services/nosuch/versions/1/preview",
    ),
    _get("/shoal/v1/apps/{app}/source", "/shoal/v1/apps/nosuch/source"),
    *(
        _post(
            f"/shoal/v1/apps/{{app}}/{verb}",
            f"/shoal/v1/apps/nosuch/{verb}",
            model=Source,
            body={"Text": "a"},
        )
        for verb in ("preview", "edit")
    ),
    _get(
        "/shoal/v1/apps/{app}/versions/{number}/preview",
        "/shoal/v1/apps/nosuch/versions/1/preview",
    ),
    _get("/shoal/v1/nodes/{id}/forecast", "/shoal/v1/nodes/nosuch/forecast", query=("event",)),
    _post(
        "/shoal/v1/nodes/{id}/availability",
        "/shoal/v1/nodes/nosuch/availability",
        model=AvailabilityChange,
        body={"Availability": "active"},
    ),
    _post("/shoal/v1/nodes/{id}/remove", "/shoal/v1/nodes/nosuch/remove"),
    _post("/shoal/v1/nodes/{id}/prune", "/shoal/v1/nodes/nosuch/prune"),
    _delete("/shoal/v1/nodes/{id}/{kind}/{name*}", "/shoal/v1/nodes/nosuch/volumes/nosuch"),
    _get("/shoal/v1/inventory/{kind}", "/shoal/v1/inventory/secrets"),
    _post("/shoal/v1/services/{id}/verify", "/shoal/v1/services/nosuch/verify"),
    _post("/shoal/v1/apps/{app}/verify", "/shoal/v1/apps/nosuch/verify"),
    _get("/shoal/v1/problems"),
    _get("/shoal/v1/state", "/shoal/v1/state?follow=0"),
    *(
        _post(
            f"/shoal/v1/services/{{id}}/{verb}",
            f"/shoal/v1/services/nosuch/{verb}",
            model=model,
            body=body,
        )
        for verb, model, body in (
            *((verb, None, None) for verb in ("pause", "resume", "rollback", "restart")),
            *((verb, Source, {"Text": "a"}) for verb in ("preview", "source")),
            ("change", ServiceChange, {"Replicas": 1}),
            ("secret", SecretChange, {"Name": "a", "Value": "b"}),
        )
    ),
    _get("/nodes", filters=True),
    _get("/nodes/{id}", "/nodes/nosuch"),
    _delete("/nodes/{id}", "/nodes/nosuch"),
    _post(
        "/nodes/{id}/update",
        "/nodes/nosuch/update?version=1",
        query=("version",),
        model=NodeSpec,
        body={"Role": "worker", "Availability": "active"},
    ),
    _get("/services", filters=True),
    _post("/services/create", model=ServiceSpec, body=SERVICE),
    _get("/services/{id}", "/services/nosuch"),
    _delete("/services/{id}", "/services/nosuch"),
    _post(
        "/services/{id}/update",
        "/services/nosuch/update?version=1",
        query=("version", "rollback", "registryAuthFrom"),
        model=ServiceSpec,
        body=SERVICE,
    ),
    _get("/services/{id}/logs", "/services/nosuch/logs?stdout=1", query=("tail", "since")),
    _get("/tasks", filters=True),
    _get("/tasks/{id}", "/tasks/nosuch"),
    _get("/tasks/{id}/logs", "/tasks/nosuch/logs?stdout=1", query=("tail", "since")),
    *(
        entry
        for kind in ("secrets", "configs")
        for entry in (
            _get(f"/{kind}", filters=True),
            _post(f"/{kind}/create", model=PayloadSpec, body=PAYLOAD),
            _get(f"/{kind}/{{id}}", f"/{kind}/nosuch"),
            _delete(f"/{kind}/{{id}}", f"/{kind}/nosuch"),
            _post(
                f"/{kind}/{{id}}/update",
                f"/{kind}/nosuch/update?version=1",
                query=("version",),
                model=PayloadSpec,
                body=PAYLOAD,
            ),
        )
    ),
    _get("/networks", filters=True),
    _post("/networks/create", model=NetworkSpec, body=NETWORK),
    _post("/networks/prune", filters=True),
    _get("/networks/{id}", "/networks/nosuch"),
    _delete("/networks/{id}", "/networks/nosuch"),
    _get(CA_ROUTE),
    _get(CERTIFICATES_ROUTE),
    _post(CERTIFICATES_ROUTE, model=OwnCertificate, body={"Pem": "none"}),
    _delete(CERTIFICATES_ROUTE + "/{name}", CERTIFICATES_ROUTE + "/nosuch"),
    _post(CERTIFICATES_ROUTE + "/{name}/retry", CERTIFICATES_ROUTE + "/nosuch/retry"),
    _get("/events", "/events?until=1", query=("since",), filters=True),
    _get("/internal/info"),
    _get("/internal/metrics"),
    _get("/internal/image-names", "/internal/image-names?image=a", query=("image", "use")),
    _post(
        "/internal/image-names", model=NameChanges, body={"given": ["a:1"], "pulled": ["a:2"]}
    ),
    _get(
        "/shoal/v1/logs",
        "/shoal/v1/logs?service=nosuch",
        query=("app", "task", "node", "search", "level", "after", "before", "limit"),
    ),
    _get("/shoal/v1/charts", "/shoal/v1/charts?node=nosuch", query=("service", "minutes")),
)
"""What a manager serves; what it passes on to other hosts is theirs."""

_ONE = "/containers/{id}"
_VICTIM = "/containers/victim"
HOST = (
    *(Entry(route=f"{method} /_ping", path="/_ping") for method in ("GET", "HEAD")),
    _get("/version"),
    _get("/info"),
    _get("/shoal/usage"),
    _get("/shoal/health-trial/{id}", "/shoal/health-trial/nosuch"),
    _get("/shoal/host-paths", "/shoal/host-paths?path=/nosuch", query=("path",)),
    _get("/shoal/start-check", "/shoal/start-check?needs={}", query=("needs",)),
    _post("/shoal/v1/files", query=("name",)),
    _get("/shoal/v1/volume/seed", query=("name", "recorded")),
    _get("/system/df", query=("type",)),
    _post("/auth", body={}),
    _get("/events", "/events?until=1", query=("since",), filters=True),
    _get("/containers/json", query=("limit",), filters=True),
    _post(
        "/containers/create", query=("name", "platform"), model=ContainerCreate, body=CONTAINER
    ),
    _post("/containers/prune", filters=True),
    _get("/containers/{id*}/json", f"{_VICTIM}/json"),
    _get(f"{_ONE}/top", f"{_VICTIM}/top", query=("ps_args",)),
    _get(f"{_ONE}/stats", f"{_VICTIM}/stats?stream=0&one-shot=1"),
    _get(f"{_ONE}/logs", f"{_VICTIM}/logs?stdout=1", query=("since", "until", "tail")),
    _get(f"{_ONE}/changes", f"{_VICTIM}/changes"),
    _get(f"{_ONE}/export", "/containers/nosuch/export"),
    _get(f"{_ONE}/files", f"{_VICTIM}/files", query=("path",)),
    _get("/metrics"),
    _get("/shoal/v1/host/logs", query=("query",)),
    _get("/shoal/v1/host/charts", query=("query",)),
    *(
        Entry(route=f"{method} {_ONE}/archive", path=f"{_VICTIM}/archive", query=("path",))
        for method in ("GET", "HEAD", "PUT")
    ),
    _post(f"{_ONE}/start", f"{_VICTIM}/start"),
    _post(f"{_ONE}/stop", "/containers/nosuch/stop", query=("t", "signal")),
    _post(f"{_ONE}/restart", "/containers/nosuch/restart", query=("t", "signal")),
    _post(f"{_ONE}/kill", f"{_VICTIM}/kill", query=("signal",)),
    _post(f"{_ONE}/pause", "/containers/nosuch/pause"),
    _post(f"{_ONE}/unpause", f"{_VICTIM}/unpause"),
    _post(f"{_ONE}/rename", "/containers/nosuch/rename", query=("name",)),
    _post(f"{_ONE}/resize", f"{_VICTIM}/resize", query=("h", "w")),
    _post(
        f"{_ONE}/update", f"{_VICTIM}/update", model=ContainerUpdate, body={"Memory": 1 << 27}
    ),
    _post(f"{_ONE}/wait", "/containers/nosuch/wait", query=("condition",)),
    _post(f"{_ONE}/attach", f"{_VICTIM}/attach", query=("detachKeys",)),
    _get(f"{_ONE}/attach/ws", f"{_VICTIM}/attach/ws", query=("detachKeys",)),
    _post(f"{_ONE}/exec", f"{_VICTIM}/exec", model=ExecCreate, body={"Cmd": ["true"]}),
    _delete("/containers/{id*}", "/containers/nosuch"),
    _get("/exec/{id}/json", "/exec/nosuch/json"),
    _post("/exec/{id}/start", "/exec/nosuch/start", model=ExecStart, body={}),
    _post("/exec/{id}/resize", "/exec/nosuch/resize", query=("h", "w")),
    _post(
        "/commit",
        "/commit?container=nosuch",
        query=("repo", "tag", "changes", "container"),
        model=ContainerConfig,
        body={},
    ),
    _get("/images/json", filters=True),
    _get("/images/search", "/images/search?term=", query=("limit",), filters=True),
    _get("/images/get", query=("names",)),
    _get("/images/{name*}/get", "/images/nosuch/get"),
    _get("/images/{name*}/json", "/images/nosuch/json"),
    _get("/images/{name*}/history", "/images/nosuch/history"),
    _post("/images/load"),
    _post(
        "/images/create",
        "/images/create?fromImage=nosuch",
        query=("fromImage", "tag", "platform", "fromSrc"),
    ),
    _post("/images/prune", filters=True),
    _post("/images/{name*}/push", "/images/nosuch/push", query=("tag", "platform")),
    _post("/images/{name*}/tag", "/images/busybox/tag", query=("repo", "tag")),
    _delete("/images/{name*}", "/images/nosuch", query=("platforms",)),
    _get("/distribution/{name*}/json", "/distribution/nosuch/json"),
    _get("/volumes", filters=True),
    _post("/volumes/create", model=VolumeCreate, body={"Name": "bad", "Driver": "local"}),
    _post("/volumes/prune", filters=True),
    _get("/volumes/{name*}", "/volumes/nosuch"),
    _delete("/volumes/{name*}", "/volumes/nosuch"),
    _get("/networks", filters=True),
    _get("/networks/", filters=True),
    _post("/networks/create", model=NetworkSpec, body=BRIDGE),
    _post("/networks/prune", filters=True),
    _get("/networks/{id}", "/networks/bridge", query=("scope",)),
    _delete("/networks/{id}", "/networks/nosuch"),
    _post(
        "/networks/{id}/connect",
        "/networks/bridge/connect",
        model=ConnectRequest,
        body={"Container": "nosuch"},
    ),
    _post(
        "/networks/{id}/disconnect",
        "/networks/bridge/disconnect",
        model=DisconnectRequest,
        body={"Container": "nosuch"},
    ),
    _get("/plugins", filters=True),
    _get("/plugins/privileges"),
    _post("/plugins/pull", query=("name",)),
    _post("/plugins/create", "/plugins/create?name=bad", query=("name",)),
    _post("/plugins/{name*}/enable", "/plugins/nosuch/enable", query=("timeout",)),
    *(
        _post(f"/plugins/{{name*}}/{verb}", f"/plugins/nosuch/{verb}")
        for verb in ("disable", "upgrade", "set", "push")
    ),
    _delete("/plugins/{name*}", "/plugins/nosuch"),
    _get("/shoal/plugins/copies", query=("name",)),
    _post("/shoal/plugins/copies"),
    _delete("/shoal/plugins/copies", "/shoal/plugins/copies?name=nosuch", query=("name",)),
    _get("/plugins/{name*}/json", "/plugins/nosuch/json"),
    _post(
        "/build",
        query=("buildargs", "labels", "ulimits", "cachefrom", "memory", "platform", "t"),
    ),
    _post("/build/cancel", "/build/cancel?id=nosuch"),
    _get("/shoal/images/allow", "/shoal/images/allow?node=a&image=nosuch", query=("image",)),
    *_VOLUME_FILES,
    _get("/shoal/release"),
    _get("/shoal/images/steps", "/shoal/images/steps"),
    _get("/shoal/images/steps/{digest}/allow", "/shoal/images/steps/nosuch/allow"),
    _get("/shoal/images/relay", "/shoal/images/relay?node=a", query=("node", "holder")),
    _get("/shoal/images/layers", "/shoal/images/layers?digests=", query=("digests",)),
    _post("/shoal/images/copy", "/shoal/images/copy?image=nosuch", query=("image",)),
    *(
        Entry(route=f"{method} /v2/{{name*}}/{kind}/{{digest}}", path=f"/v2/a/{kind}/nosuch")
        for method in ("GET", "HEAD")
        for kind in ("manifests", "blobs")
    ),
    _post("/grpc"),
    _post("/session"),
    _post(
        "/build/prune",
        "/build/prune?keep-storage=1",
        query=("reserved-space", "max-used-space", "min-free-space"),
        filters=True,
    ),
)
"""What a host's agent serves itself."""

UNBUILT = frozenset(
    {
        *(f"{method} /containers/{{id}}/checkpoints" for method in ("GET", "POST", "DELETE")),
        "PUT /volumes/{name}",
        "POST /plugins/{rest*}",
    }
)
"""Routes that answer 501 with a sentence, whatever is asked."""
