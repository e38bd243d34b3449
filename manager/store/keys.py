"""Store keys, including the guard keys that enforce uniqueness across objects.

    cluster                        the cluster object
    cluster/format                 the format, once it has risen; older managers fail on it
    service/<id>  node/<id>  task/<id>  network/<id>  secret/<id>  config/<id>
    spec/<service>/<version>       the ServiceSpec from which tasks of that version were made
    status/<task>                  the task's status as its agent reported it
    describe/<node>                the node's description, as its agent reported it
    session/<node>                 the manager that has the node's session
    routes/<node>                  the subnets that the host reaches by its own routes, and
                                   whether it gets images from other hosts
    applied/<manager>              what the agents of a manager have applied of tasks that stop
    usage/<manager>                how full the manager's etcd member is
    <table>/<name>                 an object of one of the `keyed_kinds`
    name/<kind>/<name>             guard: the object with this name
    port/<protocol>/<port>         guard: the service that publishes this port
    subnet/<subnet>                guard: the node with this subnet
    joined/<key digest>            guard: the node that joined with this key
    mesh-key/<public key>          guard: the mesh member with this WireGuard key
    ref/<kind>/<id>/<service>      guard: a service (or attached task) refers to this object
    mutation/<id>                  whether a write happened; kept for 10 to 20 minutes

All of these keys begin with `shoal/`. Three other keys have no prefix: `leader` for the
election, `defragmenting` for the member being defragmented, and `restarting` for the manager
that is restarting. The logs have none either, and managers do not load them into memory:

    audit/<time>-<manager>         who changed what
    timeline/events/<time>-<id>    a node or a rollout has another state
    timeline/deaths/<time>-<task>  apart, so that a crash loop pushes out nothing else
"""

from datetime import UTC, datetime, timedelta

from shoal.model.defaults import ingress_ports
from shoal.model.mesh import MeshMember
from shoal.model.nodes.cluster_format import ClusterFormat
from shoal.model.objects import (
    Cluster,
    Config,
    KeyedObject,
    Network,
    Node,
    Secret,
    Service,
    ServiceVersion,
    StoredObject,
    Task,
)
from shoal.model.spec.network import HOST_NETWORK

ROOT = "shoal/"
LEADER_KEY = b"leader"
DEFRAGMENTING_KEY = b"defragmenting"
RESTARTING_KEY = b"restarting"
CLUSTER = ROOT + "cluster"
FORMAT = CLUSTER + "/format"
AUDIT, EVENTS, DEATHS = "audit/", "timeline/events/", "timeline/deaths/"
_END_OF_TIME = datetime.max.replace(tzinfo=UTC)

TABLES: dict[type, str] = {
    Node: "node",
    Service: "service",
    ServiceVersion: "spec",
    Task: "task",
    Network: "network",
    Secret: "secret",
    Config: "config",
}


def object_key(obj: StoredObject) -> str:
    """Return an object's main key, whose revision is used to detect write conflicts."""
    if isinstance(obj, Cluster):
        return CLUSTER
    if isinstance(obj, ClusterFormat):
        return FORMAT
    if isinstance(obj, KeyedObject):
        return ROOT + obj.id
    return f"{ROOT}{TABLES[type(obj)]}/{obj.id}"


def spec_key(service: str, version: int) -> str:
    return f"{ROOT}spec/{service}/{version}"


def status_key(task: str) -> str:
    return f"{ROOT}status/{task}"


def describe_key(node: str) -> str:
    return f"{ROOT}describe/{node}"


def routes_key(node: str) -> str:
    return f"{ROOT}routes/{node}"


SESSIONS = f"{ROOT}session/"


def session_key(node: str) -> str:
    return f"{SESSIONS}{node}"


def applied_key(manager: str) -> str:
    return f"{ROOT}applied/{manager}"


def usage_key(manager: str) -> str:
    return f"{ROOT}usage/{manager}"


def mutation_key(mutation: str) -> str:
    return f"{ROOT}mutation/{mutation}"


def entry_key(log: str, time: datetime, unique: str) -> bytes:
    """Return a log entry's key. Time is inverted, so the newest sorts first."""
    return f"{log}{(_END_OF_TIME - time) // timedelta(microseconds=1):015x}-{unique}".encode()


def reference_prefix(kind: str, identity: str) -> str:
    """Return the prefix of the `ref/` keys that point to an object and block its deletion."""
    return f"{ROOT}ref/{kind}/{identity}/"


def name_key(kind: str, name: str) -> str:
    return f"{ROOT}name/{kind}/{name}"


def port_key(protocol: str, port: int) -> str:
    return f"{ROOT}port/{protocol}/{port}"


def guard_keys(obj: StoredObject) -> frozenset[str]:
    """Return an object's guard keys, which reserve its name, ports and references."""
    match obj:
        case Service():
            held = {name_key("service", obj.spec.name)}
            for port in ingress_ports(obj.endpoint.ports):
                if port.published_port:
                    held.add(port_key(port.protocol, port.published_port))
            held.update(prefix + obj.id for prefix in references(obj).values())
            return frozenset(held)
        case Network() | Secret() | Config():
            is_released = obj.pending_delete if isinstance(obj, Network) else obj.replaced
            return frozenset(() if is_released else {name_key(TABLES[type(obj)], obj.name)})
        case Task() if obj.attached is not None:
            return frozenset(prefix + obj.id for prefix in references(obj).values())
        case Node():
            held = {f"{ROOT}subnet/{obj.subnet}"} if obj.subnet else set()
            if obj.key_digest:
                held.add(f"{ROOT}joined/{obj.key_digest}")
            return frozenset(held)
        case MeshMember():
            return frozenset({f"{ROOT}mesh-key/{obj.public_key}"})
        case _:
            return frozenset()


def references(obj: Service | Task) -> dict[str, str]:
    """Map the key of each referenced object to its `ref/` prefix.

    A service refers to networks, secrets and configs. A task refers to a network only if it
    represents a standalone container.
    """
    found: dict[str, str] = {}
    if isinstance(obj, Task):
        if obj.attached is not None:
            network = obj.attached.network_id
            found[f"{ROOT}network/{network}"] = reference_prefix("network", network)
        return found
    container = obj.spec.task_template.container_spec
    if container is not None:
        for secret in container.secrets:
            found[f"{ROOT}secret/{secret.secret_id}"] = reference_prefix(
                "secret", secret.secret_id
            )
        for config in container.configs:
            found[f"{ROOT}config/{config.config_id}"] = reference_prefix(
                "config", config.config_id
            )
    for attachment in obj.spec.task_template.networks:
        if attachment.target == HOST_NETWORK:
            continue
        found[f"{ROOT}network/{attachment.target}"] = reference_prefix(
            "network", attachment.target
        )
    return found
