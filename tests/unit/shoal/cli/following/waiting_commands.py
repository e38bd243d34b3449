"""The table of the commands that wait, each with what a manager answers while it works."""

from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from shoal import __version__
from shoal.cli.apps.tasks.detached_run import _until_begun
from shoal.cli.apps.tasks.forward import _Forwarder
from shoal.cli.apps.tasks.live_replicas import best_replica, service_replicas
from shoal.cli.apps.tasks.run_removal import Run, remove_run
from shoal.cli.client.api import Client
from shoal.cli.client.waiting import Reminder
from shoal.cli.cp.volume_files import _wait_for_removal
from shoal.model.access.api import Invitation
from shoal.model.api.apps.deploys import DataRollbackPlan, DeployEvent, Verdict
from shoal.model.api.apps.domains import (
    DnsCheck,
    DnsState,
    DomainList,
    DomainSource,
    DomainStatus,
)
from shoal.model.api.apps.git_sources import BranchStatus, LogEvent, SourceStatus
from shoal.model.api.apps.lifecycle import RunEvent
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.api.definition_restore import DefinitionDeploy, DefinitionRestorePlan
from shoal.model.api.dns import AddedNames, DnsStatus, NameStatus, ZoneStatus
from shoal.model.api.hosts import HostForecast, Inventory
from shoal.model.api.reboots import (
    PlannedReboot,
    RebootPlan,
    RebootQueue,
    RebootRow,
    RebootStatus,
)
from shoal.model.api.routes import docker_routes as docker
from shoal.model.api.routes import git_routes as git
from shoal.model.api.routes import history_routes
from shoal.model.api.routes import shoal_routes as api
from shoal.model.api.routes.route import Route
from shoal.model.api.routes.versions import API_VERSION, ApiVersions
from shoal.model.api.volume_backups import (
    BackupState,
    PlannedVolume,
    RestorePlan,
    RestoreState,
    RestoreStatus,
    RestoreTest,
    VolumeBackup,
    VolumeBackupStatus,
)
from shoal.model.apps.records import Commit
from shoal.model.cluster_backups import BackupStatus
from shoal.model.ingress.api import IngressHost, IngressStatus
from shoal.model.ingress.certificates import CertificateState, CertificateStatus
from shoal.model.ingress.floating_ip import FloatingIPStatus
from shoal.model.mesh import MeshTopology
from shoal.model.releases import Format, MemberFormat, NodeRelease, UpgradeStatus
from shoal.model.spec.cluster import NAME_LABEL
from tests.builders import START, make_spec
from tests.unit.shoal.cli.following.scripted_manager import Lines


class Row(NamedTuple):
    """A command, and what it prints once it has worked.

    Attributes:
        begins: its first write. Before that, an election may fail it. None: it is past that.
        steps: for a command that works over ssh, its steps that wait for the cluster.
        election: the seconds without a leader; longer than the command's own deadline, if it
            has one that an outage must not use up.
    """

    command: str
    begins: Route | None
    script: Mapping[Route, object]
    says: str = ""
    steps: Callable[[Client], Awaitable[object]] | None = None
    election: float = 25


def node_json(name: str, role: str = "worker", *, is_member: bool = False, **spec: str) -> dict:
    return {
        "ID": name,
        "Spec": {"Role": role, **spec},
        "Description": {"Hostname": name},
        "Status": {"State": "ready"},
        "ManagerStatus": {"Reachability": "reachable"} if is_member else None,
    }


def task_json(state: str, node: str = "w1", desired: str = "running") -> dict:
    status = {"State": state, "Timestamp": START, "ContainerStatus": {"ContainerID": "c"}}
    place = {"ID": node, "ServiceID": "s", "Slot": 1, "NodeID": node, "CreatedAt": START}
    return {**place, "DesiredState": desired, "Status": status}


def info_json(cluster: str = "c", **swarm: object) -> dict:
    own = {"NodeID": "m1", "ControlAvailable": True, "Cluster": {"ID": cluster}}
    return {"Name": "m1", "Swarm": own | swarm}


M1, W1 = node_json("m1", "manager", is_member=True), node_json("w1")
PROMOTED = node_json("w1", "manager", is_member=True)
DEMOTING = node_json("w1", is_member=True)
DRAINED = node_json("w1", Availability="drain")
MOVED = [task_json("shutdown", desired="shutdown"), task_json("running", "w2")]
SERVICE = {"ID": "s", "Version": {"Index": 1}, "Spec": make_spec()}
WEB = ServiceStatus(name="web", id="s", image="web", state="running")
SHOP = AppStatus(name="shop", version=2, services=(WEB,))
ASLEEP = replace(SHOP, services=(replace(WEB, state="asleep"),))
VERDICT = Verdict(succeeded=True, changed=True, summary="Done", status=SHOP, is_verified=True)
ROLLOUT = Lines([DeployEvent(notice="begun", is_stored=True), DeployEvent(verdict=VERDICT)])
UNVERIFIED = Lines([ROLLOUT[0], DeployEvent(verdict=replace(VERDICT, is_verified=False))])
ANY_COMMAND = {
    api.RUNNING_COPIES: [],
    api.API_VERSIONS: ApiVersions(versions=(API_VERSION,), release=__version__),
    api.APP_INSPECT: SHOP,
    api.APP_LIST: [SHOP],
    api.APP_OTHER_FOLDERS: [],
    history_routes.APP_HISTORY: [],
    api.CANARY_LIST: [],
    api.SETTINGS_LIST: {},
    api.SETTINGS_REVEAL: {},
    api.APP_NOTE_FAILED_DEPLOY: {},
    api.DOMAIN_LIST: DomainList(),
    api.FLOATING_IP_STATUS: FloatingIPStatus(),
    api.REPLICATED_VOLUME_LIST: [],
    docker.INFO: info_json(),
    docker.SWARM_INSPECT: {"Version": {}, "Spec": {"Labels": {NAME_LABEL: "prod"}}},
    docker.NODE_LIST: [M1, W1],
    docker.NODE_INSPECT: W1,
    docker.SERVICE_LIST: [SERVICE],
    docker.SERVICE_INSPECT: SERVICE,
}


def _rollout(command: str, route: Route, events: Lines = ROLLOUT) -> Row:
    return Row(command, route, {route: events}, "Done")


async def _wake(client: Client) -> None:
    assert best_replica(await service_replicas(client, "shop/web")).container_id == "c"


async def _forward_to_next_task(client: Client) -> None:
    forwarder = _Forwarder(client, "shop/web", 80)
    forwarder._tunnels["w2"] = "open"
    assert (await forwarder._next())[0].task_id == "w2"


QUEUED = BranchStatus(branch="main", app="shop", state="queued", commit=Commit(id="a" * 40))
SOURCE = SourceStatus(app="shop", url="git@git.test:shop.git", branch="main", head=QUEUED)
LOG = Lines([LogEvent(lines=("one",)), LogEvent(status=replace(QUEUED, state="deployed"))])
GIT = dict.fromkeys((git.SOURCE_STATUS, git.SOURCE_SET, git.SOURCE_SYNC), SOURCE)
APPS = [
    _rollout("deploy --name shop", api.APP_DEPLOY),
    _rollout("deploy --name shop --email ops@a.test", api.APP_DEPLOY, UNVERIFIED),
    _rollout("rollback shop", api.APP_ROLLBACK),
    Row(
        "rollback shop --with-data --yes",
        api.APP_DATA_ROLLBACK,
        {
            api.APP_DATA_ROLLBACK_PLAN: DataRollbackPlan(version=1),
            api.APP_DATA_ROLLBACK: ROLLOUT,
        },
        "Done",
    ),
    _rollout("update shop", api.APP_UPDATE),
    _rollout("promote shop", api.CANARY_PROMOTE),
    _rollout("abort shop", api.CANARY_ABORT),
    _rollout("scale shop/web=2", api.APP_SCALE),
    _rollout("app stop shop", api.APP_STOP),
    _rollout("app start shop", api.APP_START),
    _rollout("app restart shop", api.APP_RESTART),
    _rollout("env set --app shop A=1", api.VARIABLES_CHANGE),
    _rollout("secret rm --app shop key", api.SECRETS_CHANGE),
    _rollout("domain add --app shop shop.example.com", api.DOMAIN_CHANGE),
    Row("git sync shop", git.SOURCE_SYNC, GIT | {git.SOURCE_LOG: LOG}, "shop runs"),
    Row(f"git add shop {SOURCE.url}", git.SOURCE_SET, GIT | {git.SOURCE_LOG: LOG}, "shop runs"),
    Row("git logs shop --follow", git.SOURCE_LOG, {git.SOURCE_LOG: LOG}, "deployed"),
    Row(
        "exec shop/web",
        api.APP_START,
        {
            api.APP_INSPECT: ASLEEP,
            api.APP_START: ROLLOUT,
            docker.TASK_LIST: ([task_json("starting")], [task_json("running")]),
        },
        steps=_wake,
    ),
    Row(
        "run --detach",
        None,
        {docker.TASK_INSPECT: (task_json("preparing"), task_json("running"))},
        steps=lambda client: _until_begun(
            client, RunEvent(id="s", name="run", task_id="t"), Reminder()
        ),
    ),
    Row(
        "app stop RUN",
        docker.SERVICE_REMOVE,
        {
            docker.TASK_LIST: [task_json("running")],
            docker.SERVICE_REMOVE: {},
            docker.TASK_INSPECT: (task_json("running"), task_json("shutdown")),
        },
        "Removed the one-off task",
        steps=lambda client: remove_run(client, Run(id="s", spec=make_spec()), 0),
    ),
    Row("forward", None, {docker.TASK_LIST: (MOVED[:1], MOVED)}, steps=_forward_to_next_task),
    Row(
        "cp",
        None,
        {docker.SERVICE_LIST: ([{}], [])},
        steps=lambda client: _wait_for_removal(client, "run"),
    ),
]


DUE = BackupStatus(is_due=True, due_at=START)
VOLUME = VolumeBackup(app="shop", volume="data", node="w1", state=BackupState.OK)


def _backups(*changes: dict) -> tuple[VolumeBackupStatus, ...]:
    volumes = (replace(VOLUME, **change) for change in changes)
    return tuple(VolumeBackupStatus(now=START, volumes=(volume,)) for volume in volumes)


def restores(*states: str) -> tuple[RestoreStatus, ...]:
    begun = RestoreStatus(id="r", app="shop", state=RestoreState.RUNNING, started_at=START)
    return tuple(replace(begun, state=RestoreState(state)) for state in states)


SCHEDULE = {
    api.BACKUP_RUN: DUE,
    api.BACKUP_SCHEDULE_CHANGE: {"Status": DUE, "Losses": []},
    api.BACKUP_STATUS: (DUE, DUE, BackupStatus(last_at=START)),
    api.VOLUME_BACKUPS_SELECT: _backups({})[0],
    api.VOLUME_BACKUPS_STATUS: _backups({})[0],
}
PLANNED = PlannedVolume(
    source="data", volume="data", node="w1", snapshot="a", taken_at=START, method="files"
)
BACKUPS = [
    Row("backup now", api.BACKUP_RUN, SCHEDULE, "by hand"),
    Row("backup schedule --volumes", api.VOLUME_BACKUPS_SELECT, SCHEDULE, "by hand"),
    Row("backup schedule @daily --volumes", api.BACKUP_SCHEDULE_CHANGE, SCHEDULE, "by hand"),
    Row(
        "app backup shop",
        api.APP_BACKUP_CREATE,
        {api.APP_BACKUP_CREATE: {}, api.APP_BACKUP_STATUS: _backups({"is_busy": True}, {})},
        "data",
    ),
    Row(
        "app test-restore shop",
        api.APP_RESTORE_TEST,
        {
            api.APP_RESTORE_TEST: {},
            api.APP_BACKUP_STATUS: _backups(
                {"restore_test": RestoreTest(is_requested=True)},
                {"restore_test": RestoreTest(result="passed")},
            ),
        },
        "passed",
    ),
    Row(
        "app restore shop --yes",
        api.APP_RESTORE,
        {
            api.APP_RESTORE_PLAN: RestorePlan(app="shop", from_app="shop", volumes=(PLANNED,)),
            api.APP_RESTORE: restores("running"),
            api.APP_RESTORE_STATUS: restores("running", "done"),
        },
        "Restored shop",
    ),
    Row(
        "app restore shop --cancel",
        api.APP_RESTORE_CANCEL,
        {api.APP_RESTORE_CANCEL: "done", api.APP_RESTORE_STATUS: restores("running", "failed")},
        "Cancelled",
    ),
    Row(
        "app restore shop --deploy --yes",
        api.DEFINITION_RESTORE_VOLUMES,
        {
            api.DEFINITION_RESTORE_PLAN: DefinitionRestorePlan(
                app="shop", cluster="c", definition="d", volumes=(PLANNED,)
            ),
            api.DEFINITION_RESTORE_VOLUMES: restores("running"),
            api.APP_RESTORE_STATUS: restores("running", "waiting", "running", "done"),
            api.DEFINITION_RESTORE_DEPLOY: DefinitionDeploy(version=1),
            api.DEFINITION_RESTORE_FOLLOW: ROLLOUT,
        },
        "Restored shop",
    ),
]


def ingresses(*states: str) -> tuple[IngressStatus, ...]:
    hosts = (IngressHost(name="m1", address="192.0.2.1", state=state) for state in states)
    return tuple(IngressStatus(on=True, hosts=(host,), pinned_image="new") for host in hosts)


def _zone(*states: str) -> tuple[DnsStatus, ...]:
    names = ((NameStatus(name="a.example.com", state=s),) if s else () for s in states)
    zones = (ZoneStatus(name="example.com", provider="rfc2136", names=each) for each in names)
    return tuple(DnsStatus(zones=(zone,)) for zone in zones)


def _dns(command: str, route: Route, answer: object, last: str, says: str) -> Row:
    script = {route: answer, api.DNS_STATUS: _zone(*["pending"] * 3, last)}
    return Row(command, route, script, says, election=200)


TRAEFIK = {api.INGRESS_STATUS: ingresses("starting", "starting", "running")}
FLOATING = FloatingIPStatus(address="192.0.2.50", is_active=True)
CERTIFICATE = CertificateStatus(name="a.example.com", state=CertificateState.PENDING)
DOMAIN = DomainStatus(
    name="a.example.com", url="", source=DomainSource.DASHBOARD, dns=DnsCheck(state=DnsState.OK)
)
PENDING = _zone("pending")[0]
INGRESS = [
    Row(
        "ingress on",
        api.INGRESS_ENABLE,
        TRAEFIK | {api.INGRESS_ENABLE: ingresses("starting")},
        "The ingress is on",
    ),
    Row(
        "ingress on --floating-ip 192.0.2.50",
        api.INGRESS_ENABLE,
        {
            **TRAEFIK,
            api.INGRESS_ENABLE: ingresses("starting"),
            api.FLOATING_IP_SET: FLOATING,
            api.FLOATING_IP_STATUS: (FLOATING, FLOATING, replace(FLOATING, holders=("m1",))),
        },
        "is held by m1",
    ),
    Row(
        "ingress upgrade",
        docker.SERVICE_UPDATE,
        TRAEFIK | {docker.SERVICE_UPDATE: {}},
        "The ingress's image is",
    ),
    Row(
        "dashboard --domain a.example.com --no-open",
        api.DASHBOARD_DOMAIN_SET,
        {
            **TRAEFIK,
            api.DASHBOARD_DOMAIN_SET: DomainList(domains=(DOMAIN,)),
            api.CERTIFICATE_LIST: (
                [CERTIFICATE],
                [replace(CERTIFICATE, state=CertificateState.READY)],
            ),
            api.DASHBOARD_ENABLE: Invitation(
                code="c", fingerprint="", addresses=("a",), port=1
            ),
        },
        "This sign-in link",
    ),
    _dns(
        "dns add a.example.com",
        api.DNS_ADD,
        AddedNames(names=("a.example.com",)),
        "published",
        "points to",
    ),
    _dns("dns rm a.example.com", api.DNS_REMOVE, {}, "", "Removed a.example.com"),
    _dns("dns resume", api.DNS_RESUME, PENDING, "published", "points to"),
    _dns(
        "dns connect example.com --provider rfc2136 --server ns --key-file compose.yaml",
        api.DNS_CONNECT,
        PENDING,
        "published",
        "points to",
    ),
]


def _queue(phase: str, state: str = "running") -> RebootStatus:
    queue = RebootQueue(
        id="q",
        state=state,
        selection="all",
        is_scheduled=False,
        nodes=(RebootRow(id="w1", name="w1", phase=phase),),
        message="",
        started_at=START,
        updated_at=START,
        deadline=None,
    )
    return RebootStatus(queue=queue)


def formats(own: int) -> UpgradeStatus:
    member = MemberFormat(version="", current=Format(state=own), newest=Format(state=2))
    node = NodeRelease(id="m1", hostname="m1", is_manager=True, version="1", member=member)
    return UpgradeStatus(nodes=(node,), format=Format(state=2))


DRAIN = {
    api.NODE_FORECAST: HostForecast(services=(), loses_quorum=False, notices=()),
    api.NODE_SET_AVAILABILITY: {},
    docker.NODE_INSPECT: DRAINED,
    docker.TASK_LIST: (*[[task_json("running")]] * 5, MOVED),
}
ROLE = {docker.NODE_UPDATE: {}}
TOPOLOGY = MeshTopology(subnet="10.0.0.0/24")
NODES = [
    Row("node drain w1 --wait", api.NODE_SET_AVAILABILITY, DRAIN, "Drained w1"),
    Row(
        "node rm w1 --yes",
        api.NODE_SET_AVAILABILITY,
        DRAIN
        | {
            api.INVENTORY: Inventory(items=()),
            api.MESH_TOPOLOGY: TOPOLOGY,
            docker.NODE_REMOVE: {},
        },
        "Removed w1",
    ),
    Row(
        "node promote w1",
        docker.NODE_UPDATE,
        ROLE | {docker.NODE_INSPECT: (W1, W1, node_json("w1", "manager"), PROMOTED)},
        "w1 is a manager",
    ),
    Row(
        "node demote w1",
        docker.NODE_UPDATE,
        ROLE | {docker.NODE_INSPECT: (PROMOTED, PROMOTED, DEMOTING, W1)},
        "w1 is a worker",
    ),
    Row(
        "node reboot w1",
        api.REBOOT_START,
        {
            api.REBOOT_PLAN: RebootPlan(
                nodes=(PlannedReboot(id="w1", name="w1", role="worker"),), managers=3
            ),
            api.REBOOT_START: _queue("queued"),
            api.REBOOT_STATUS: (_queue("rebooting"), _queue("done", "finished")),
        },
        "Rebooted 1 node",
        election=100,
    ),
    Row(
        "upgrade finish",
        api.UPGRADE_FINISH,
        {api.UPGRADE_FINISH: formats(1), api.UPGRADE_STATUS: (formats(1), formats(2))},
        "The cluster has format",
    ),
]

ROWS = [*APPS, *BACKUPS, *INGRESS, *NODES]
