"""Which machine holds a node's identity, and which others have a copy of it. Pure."""

from datetime import datetime
from typing import override

from msgspec import Struct

from shoal.model.objects import KeyedObject


class Machine(Struct, frozen=True, kw_only=True, gc=False):
    """One boot of a machine. Its `addresses` are outside any mesh, the likeliest first."""

    boot_id: str
    hostname: str = ""
    addresses: tuple[str, ...] = ()

    def is_at(self, other: Machine) -> bool:
        """Whether both have the same name and addresses, as the boots of one machine do."""
        is_same = (self.hostname, self.addresses) == (other.hostname, other.addresses)
        return is_same and bool(self.addresses)

    def is_same(self, other: Machine) -> bool:
        """Whether both are one machine, in the same boot or another."""
        return self.boot_id == other.boot_id or self.is_at(other)

    @override
    def __str__(self) -> str:
        where = f" at {self.addresses[0]}" if self.addresses else ""
        return f"{self.hostname or 'a host'}{where}"


class Claim(Struct, frozen=True, kw_only=True, gc=False):
    """Another machine that has asked for the node's session.

    Attributes:
        is_copy: the holder was alive at the same time, so this one is refused.
        has_answered: the leader has reached it, and can therefore tell when it is gone.
        is_gone: it is off, or has given up the identity.
    """

    machine: Machine
    since: datetime
    is_copy: bool = False
    has_answered: bool = False
    is_gone: bool = False


class NodeHolder(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The machine that gets a node's sessions, keyed by node ID.

    Attributes:
        incarnation: of the cluster. After a restore, the record says nothing.
        former: the last other holder, which may only have seemed dead at `taken_at`. Without
            that time, the present holder has taken the node back from it.
        was_copy: the present holder had been refused as a copy before, or had to give way.
    """

    table = "node-holders"

    machine: Machine
    incarnation: int = 0
    claims: tuple[Claim, ...] = ()
    former: Machine | None = None
    taken_at: datetime | None = None
    was_copy: bool = False

    def present_copies(self, incarnation: int) -> list[Claim]:
        """Return the copies that may still be running, each with its last boot."""
        claims = self.claims if self.incarnation == incarnation else ()
        last = {(c.machine.hostname, c.machine.addresses): c for c in claims if c.is_copy}
        return [claim for claim in last.values() if not claim.is_gone]
