"""The clusters that this user has created or connected to, and which one is the default.

They are in `~/.config/shoal/clusters.json`, which holds no secret and which `docker` ignores.
The strings of `shoal login` are in private files in `logins` beside it.
"""

import fcntl
import hashlib
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Self

import msgspec
from msgspec import Struct

from shoal.common.linux.synced_files import replace_file
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from shoal.model.formats.utf8 import decode_file


class SavedNode(Struct, kw_only=True):
    """A node, and the `ssh://` URL of its host."""

    node_id: str
    name: str = ""
    url: str
    is_manager: bool = False


class SavedLogin(Struct, kw_only=True):
    """A user of `shoal login`. `cluster_id` is the `key` of the cluster's `ClusterIdentity`.

    Attributes:
        addresses: those of the managers, in the order in which commands try them.
        contacts: the addresses that the cluster last gave. Others were chosen by an admin.
    """

    user: str
    cluster_id: str
    port: int
    addresses: list[str]
    contacts: list[str] = []

    @property
    def urls(self) -> list[str]:
        hosts = (f"[{host}]" if ":" in host else host for host in self.addresses)
        return [f"tcp://{host}:{self.port}" for host in hosts]

    @property
    def entry_id(self) -> str:
        """Unlike the cluster's own ID, so that no command takes the entry for one with SSH."""
        return f"{self.user}@{self.cluster_id}"


class SavedCluster(Struct, kw_only=True):
    """A cluster as it was last seen. Commands try its managers in the order of `nodes`.

    Attributes:
        id: the `key` of its `ClusterIdentity`; empty until it has been created.
        first_key: while `cluster create` is unfinished, the first host's public WireGuard key.
        removed: the IDs of nodes that `node rm` removed; their hosts may join again.
        removing: by name, the IDs of nodes whose removal `node rm` has sent, without an answer.
        replacements: the IDs of nodes that `node add --replace` has finished.
        learned: the managers that are not in `nodes`, at the addresses that the cluster gave.
        stamp: what the cluster said about its nodes when `learned` was last brought up to date.
        login: set if it is reached with a login string. Then it has no nodes, and `id` is the
            login's `entry_id`.
    """

    name: str
    id: str = ""
    nodes: list[SavedNode] = []
    first_key: str = ""
    removed: list[str] = []
    removing: dict[str, str] = {}
    replacements: list[str] = []
    learned: list[SavedNode] = []
    stamp: str = ""
    login: SavedLogin | None = None

    @property
    def candidates(self) -> list[SavedNode]:
        """The hosts to try: saved managers, learned ones, then the workers."""
        learned = [node for node in self.learned if node.node_id not in self.removed]
        return sorted([*self.nodes, *learned], key=lambda node: not node.is_manager)

    @property
    def manager_urls(self) -> list[str]:
        if self.login is not None:
            return self.login.urls
        return [node.url for node in self.candidates if node.is_manager]

    def node(self, node_id: str) -> SavedNode | None:
        return next((node for node in self.nodes if node.node_id == node_id), None)

    def put(self, node: SavedNode) -> None:
        """Add a node, or replace the entry that has its ID or URL."""
        self.nodes = [n for n in self.nodes if n.node_id != node.node_id and n.url != node.url]
        self.nodes.append(node)
        self.learned = [other for other in self.learned if other.node_id != node.node_id]


class SavedClusters(Struct, kw_only=True):
    """The content of the file.

    Attributes:
        default: a cluster's name, or empty.
        identity_files: the path of each host's SSH key (`shoal.cli.client.ssh_keys`).
    """

    default: str = ""
    clusters: list[SavedCluster] = []
    identity_files: dict[str, str] = {}

    @classmethod
    def load(cls, environment: Mapping[str, str]) -> Self:
        path = clusters_file(environment)
        try:
            text = decode_file(path.read_bytes(), str(path))
            return msgspec.json.decode(text.strip() or "{}", type=cls)
        except FileNotFoundError, NotADirectoryError:
            return cls()
        except OSError as error:
            if not os.path.exists(path):
                return cls()
            raise InvalidArgument(f"cannot read {path}: {error.strerror}") from error
        except (msgspec.MsgspecError, RecursionError) as error:
            raise InvalidArgument(
                f"{path}: {error}. Correct the file, or delete it and run `shoal cluster"
                " connect USER@MANAGER`"
            ) from error

    @property
    def default_cluster(self) -> SavedCluster | None:
        return self.find(self.default)

    def find(self, name: str) -> SavedCluster | None:
        return next((c for c in self.clusters if c.name.lower() == name.lower()), None)

    def named(self, name: str) -> SavedCluster:
        if cluster := self.find(name.strip()):
            return cluster
        raise NotFound(f"no saved cluster is named {name!r}: `shoal cluster ls` lists them")

    def of_cluster_id(self, cluster_id: str) -> SavedCluster | None:
        return next((c for c in self.clusters if cluster_id and c.id == cluster_id), None)

    def reaching(self, cluster_id: str) -> SavedCluster | None:
        """Return a cluster's entry with SSH, or else one with a login."""
        logins = (c for c in self.clusters if c.login and c.login.cluster_id == cluster_id)
        return self.of_cluster_id(cluster_id) or next(logins, None)

    def free_name(self, wanted: str) -> str:
        """Return `wanted`, with a number if a cluster has that name."""
        names = (wanted, *(f"{wanted}-{n}" for n in range(2, len(self.clusters) + 2)))
        return next(name for name in names if self.find(name) is None)


def clusters_file(environment: Mapping[str, str]) -> Path:
    base = environment.get("XDG_CONFIG_HOME", "")
    home = environment.get("HOME") or os.path.expanduser("~")
    return Path(base if base.startswith("/") else f"{home}/.config", "shoal", "clusters.json")


def login_file(cluster: SavedCluster, environment: Mapping[str, str]) -> Path:
    name = hashlib.sha256(cluster.id.encode()).hexdigest()[:32]
    return clusters_file(environment).with_name("logins") / name


def save_login_string(cluster: SavedCluster, text: str, environment: Mapping[str, str]) -> None:
    """Write the string for this user alone. Call it inside `edit_clusters`."""
    file = login_file(cluster, environment)
    file.parent.mkdir(mode=0o700, exist_ok=True)
    replace_file(file, f"{text}\n".encode())


def read_login_string(cluster: SavedCluster, environment: Mapping[str, str]) -> str:
    file = login_file(cluster, environment)
    try:
        return decode_file(file.read_bytes(), str(file))
    except OSError as error:
        raise FailedPrecondition(
            f"cannot read the login to {cluster.name} in {file}: {error.strerror}. Run `shoal"
            f" login` again, or `shoal cluster forget {cluster.name}`"
        ) from error


@contextmanager
def edit_clusters(environment: Mapping[str, str] = os.environ) -> Iterator[SavedClusters]:
    """Yield the saved clusters, and write the changes. Other commands wait meanwhile."""
    with locked(path := clusters_file(environment)):
        saved = SavedClusters.load(environment)
        yield saved
        replace_file(path.resolve(), msgspec.json.format(msgspec.json.encode(saved)) + b"\n")


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Hold the lock of a file in the user's configuration, to change it."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield
    except OSError as error:
        raise FailedPrecondition(
            f"cannot write {path}: {error.strerror}. Set XDG_CONFIG_HOME to a directory that"
            " you can write to"
        ) from error


def update_cluster(cluster_id: str, change: Callable[[SavedCluster], None]) -> None:
    """Change the entry of a cluster, if it is saved."""
    if SavedClusters.load(os.environ).of_cluster_id(cluster_id):
        with edit_clusters() as saved:
            if cluster := saved.of_cluster_id(cluster_id):
                change(cluster)
