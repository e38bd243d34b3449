"""On a mesh, the public addresses and their checks come from `NodeAddresses`."""

from manager.ingress.dns.addresses import choose, observe
from shoal.model.ingress.dns_records import DnsAddresses, DnsZoneState
from shoal.model.mesh import MESH_SETTINGS, MeshSettings
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.states import NodeState
from tests.builders import at, make_node, tables
from tests.unit.manager.ingress.certificates.builders import ingress_on

A, B, NEW = "203.0.113.1", "203.0.113.2", "203.0.113.9"
A6, B6 = "2001:db8::1", "2001:db8::2"


class Leader:
    def __init__(self, **public: tuple[str, ...]) -> None:
        self.stored, self.standings, self.now = DnsAddresses(id=""), {}, 0
        self.known = public
        self.after(0, **public)

    def after(self, seconds: int, down: str = "", **public: tuple[str, ...]) -> set[str]:
        """Return the choice once the nodes have had these addresses for some seconds."""
        view = tables(
            MeshSettings(id=MeshSettings.id_for(MESH_SETTINGS), subnet="10.63.0.0/22"),
            DnsZoneState(id=DnsZoneState.id_for("z"), published={"z": (A,)}),
            *ingress_on(*public),
            *(
                make_node(n, state=NodeState.DOWN if n == down else NodeState.READY)
                for n in public
            ),
            *(
                NodeAddresses(
                    id=NodeAddresses.id_for(node),
                    node_id=node,
                    public=found,
                    known=(*self.known[node], *found),
                    is_checked=True,
                )
                for node, found in public.items()
            ),
        )
        for pause in (0, seconds):
            self.now += pause
            self.standings = observe(view, self.stored, {}, self.standings, at(self.now))
            self.stored = choose(view, self.stored, self.standings, at(self.now))
        return {entry.address for entry in self.stored.chosen}


def test_address_that_fails_its_checks_stays_but_a_replaced_one_leaves() -> None:
    leader = Leader(a=(A,), b=(B,), home=())
    assert leader.after(290, a=(A,), b=(), home=()) == {A, B}
    assert leader.after(0, a=(A,), b=(NEW,), home=()) == {A}
    assert leader.after(60, a=(A,), b=(NEW,), home=()) == {A, NEW}


def test_private_address_does_not_replace_a_public_one_that_fails() -> None:
    leader = Leader(a=(A,), b=())
    assert leader.after(900, a=("192.168.1.1",), b=("192.168.1.2",)) == {A}


def test_ipv6_set_may_end_but_the_last_ipv4_address_stays() -> None:
    nodes = {"a": (A, A6), "b": (B,)}
    assert Leader(**nodes).after(0, down="a", **nodes) == {B}
    nodes = {"a": (A, A6), "b": (B6,)}
    assert Leader(**nodes).after(0, down="a", **nodes) == {A, B6}
