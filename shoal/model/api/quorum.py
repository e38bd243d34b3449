"""What a manager's host knows of the quorum. Its agent answers, so it needs no quorum.

GET /shoal/v1/host/store     StoreState of this host
GET /shoal/v1/host/quorum    HostQuorum: asks each manager's host for its StoreState
GET /shoal/v1/host/store/digest?member=ID&revision=N&content=1    StoreDigest; needs a quorum
"""

from datetime import datetime

from shoal.model.formats.json_names import FullJSON

RECOVER_COMMAND = "shoal cluster recover"
RESTORE_COMMAND = "shoal restore --force BACKUP"
RESTORE_LOSES = "every change to the cluster since that backup is lost"


class StoreState(FullJSON, frozen=True, kw_only=True):
    """How new a host's copy of the store is.

    Attributes:
        incarnation: rises with each restore and forced new cluster.
        commit: the index of the last Raft entry that it knows to be committed; 0 without data.
        written_at: when it last wrote to its Raft log.
        damage: why the copy is proven to be damaged; empty if it is not.
    """

    has_quorum: bool = False
    incarnation: int = 0
    commit: int = 0
    written_at: datetime | None = None
    damage: str = ""


class StoreDigest(FullJSON, frozen=True, kw_only=True):
    """A manager's digest of the requested revision; empty if that is compacted.

    `revision` is the current one of its copy. `is_replaced`: that copy may have come from
    another manager since all were last equal.
    """

    hostname: str
    revision: int
    digest: str
    is_replaced: bool = False


class ManagerContact(FullJSON, frozen=True, kw_only=True):
    """A manager, as one host reaches it.

    Attributes:
        name: its hostname if that is known, or else its node ID.
        tried: the endpoints at which it does not respond.
        store: None if it is silent, or responds with `error`.
    """

    node_id: str
    name: str
    responds: bool = False
    tried: tuple[str, ...] = ()
    store: StoreState | None = None
    error: str = ""

    @property
    def damage(self) -> str:
        return self.store.damage if self.store is not None else ""

    @property
    def place(self) -> str:
        return f"{self.name} (tried {', '.join(self.tried)})" if self.tried else self.name


class HostQuorum(FullJSON, frozen=True, kw_only=True):
    """The managers that a host last knew, including its own."""

    managers: tuple[ManagerContact, ...] = ()
    has_mesh: bool = False

    @property
    def needed(self) -> int:
        return len(self.managers) // 2 + 1

    @property
    def has_majority(self) -> bool:
        return sum(m.responds and not m.damage for m in self.managers) >= self.needed

    @property
    def explanation(self) -> str:
        """Why there is no quorum, and what to do; only true without a majority."""
        silent = "; ".join(manager.place for manager in self.managers if not manager.responds)
        if damaged := ", ".join(manager.name for manager in self.managers if manager.damage):
            start = f" There is no response from {silent}: start them first." if silent else ""
            return (
                f"no quorum: the cluster needs {self.needed} of its {len(self.managers)}"
                f" managers, and the copy of the store is damaged on {damaged}.{start} To"
                f" continue from an intact copy, run `{RECOVER_COMMAND}`; changes that had not"
                " reached it are lost"
            )
        repair = "shoal node repair" if self.has_mesh else RECOVER_COMMAND
        return (
            f"no quorum: the cluster needs {self.needed} of its {len(self.managers)} managers,"
            f" and there is no response from {silent}. Start them. If their IP addresses have"
            f" changed, run `{repair} USER@HOST...` with the new ones. If they are lost for"
            f" good, run `{RECOVER_COMMAND}`; changes that only they have are lost"
        )
