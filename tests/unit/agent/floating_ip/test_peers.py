"""When a node outbids a holder that is down, and for how long."""

from msgspec.structs import replace

from agent.floating_ip.election import outbidding, priority
from agent.floating_ip.peers import FIRST_TURN_SECONDS, RETURN_SECONDS, TURN_SECONDS, Peers
from shoal.model.ingress.floating_ip import Candidate, FloatingPlan, Role

A, B, C = (f"10.9.0.{n}" for n in (1, 2, 3))
UP = FloatingPlan(candidates=tuple(Candidate("", peer) for peer in (A, B, C)), own=1)
DOWN = replace(UP, down=(A,))


class Node:
    def __init__(self, stale: dict[str, int] | None = None) -> None:
        self.peers, self.now, self.role = Peers(stale or {}), 1000.0, Role.STANDBY

    def after(
        self, seconds: float, plan: FloatingPlan, adverts: dict[str, int], is_current=True
    ) -> int:
        """Return what the node outbids after hearing these adverts for a time."""
        for _ in range(int(seconds * 4) + 1):
            self.now += 0.25
            for source, value in adverts.items():
                self.peers.note_advert(source, value, self.now)
            self.peers.follow(plan, self.now, is_current=is_current)
        return self.peers.to_outbid(plan, self.role, self.now)


def test_holder_that_is_up_is_never_outbid() -> None:
    assert Node().after(60, replace(UP, down=(C,)), {A: 205}) == 0


def test_standby_nodes_outbid_a_down_holder_in_turn() -> None:
    first, second = Node(), Node()
    assert first.after(FIRST_TURN_SECONDS, DOWN, {A: 250}) == 250
    assert second.after(FIRST_TURN_SECONDS, replace(DOWN, own=2), {A: 250}) == 0
    assert second.after(TURN_SECONDS, replace(DOWN, own=2), {A: 250}) == 250


def test_later_standby_does_not_outbid_the_node_that_has_taken_over() -> None:
    node, plan = Node(), replace(DOWN, own=2)
    node.after(FIRST_TURN_SECONDS + 2, plan, {A: 250})
    assert not any(node.after(0, plan, {B: 251}) for _ in range(100))


def test_node_without_a_session_does_not_bid() -> None:
    node = Node()
    assert node.after(60, DOWN, {A: 205})
    assert node.after(0, DOWN, {A: 205}, is_current=False) == 0


def test_second_holder_is_outbid_with_the_one_that_is_down() -> None:
    assert Node().after(60, DOWN, {A: 205, C: 206}) == 206


def test_new_holder_stays_above_the_down_node_until_that_is_back() -> None:
    node = Node()
    node.after(5, DOWN, {A: 250})
    node.role = Role.HOLDER
    assert node.after(600, DOWN, {}) == 250
    assert node.after(RETURN_SECONDS - 1, UP, {}) == 250
    assert node.after(2, UP, {}) == 0


def test_restarted_agent_stays_above_the_down_node_also_without_a_manager() -> None:
    node = Node({A: 250})
    node.role = Role.HOLDER
    assert node.after(600, DOWN, {}, is_current=False) == 250
    assert node.after(600, DOWN, {}) == 250


def test_many_holders_in_a_row_can_be_outbid() -> None:
    values = [priority(UP, Role.HOLDER, is_fit=True, seconds=10**7)]
    for _ in range(60):
        values.append(outbidding(190, values[-1]))
    assert len(set(values)) > 40
    assert max(values) == 254  # 255 would mean that the node owns the address


def test_waiting_node_outbids_nobody() -> None:
    assert outbidding(priority(UP, Role.WAITING, is_fit=True, seconds=0), 205) == 0
