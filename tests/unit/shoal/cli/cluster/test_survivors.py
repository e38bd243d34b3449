"""From which manager `shoal cluster recover` continues, and when it refuses."""

import pytest

from shoal.cli.cluster.survivors import choose, consequences, next_steps
from shoal.model.api.quorum import HostQuorum, ManagerContact, StoreState
from shoal.model.errors import ClusterError


def view(size: int, *, has_mesh: bool = False, **alive) -> HostQuorum:
    """`alive` has the commit index or state of each manager that responds, or None."""
    stores = {n: StoreState(commit=s) if isinstance(s, int) else s for n, s in alive.items()}
    managers = (
        ManagerContact(node_id=name, name=name, responds=name in alive, store=stores.get(name))
        for name in (f"m{number + 1}" for number in range(size))
    )
    return HostQuorum(managers=tuple(managers), has_mesh=has_mesh)


def names(managers) -> list[str]:
    return [manager.name for manager in managers]


def test_newest_survivor_is_kept_and_the_rest_is_explained() -> None:
    plan = choose({"m1": view(5, m1=7), "m2": view(5, m2=9)})
    assert (plan.kept.name, names(plan.others), plan.promoted) == ("m2", ["m1"], ())
    assert "had not reached m2 are lost" in " ".join(consequences(plan))
    said = " ".join(next_steps(plan))
    assert "down: m3, m4, m5" in said
    assert "shoal node promote m1 NODE" in said


def test_later_incarnation_wins_over_a_longer_log() -> None:
    restored = StoreState(incarnation=2, commit=3)
    assert choose({"m1": view(5, m1=99), "m2": view(5, m2=restored)}).kept.name == "m2"


def test_reached_manager_is_kept_among_equals() -> None:
    assert choose({"m2": view(5, m1=7, m2=7)}).kept.name == "m2"


def test_managers_without_a_mesh_that_lost_each_other_all_stay_managers() -> None:
    plan = choose({name: view(3, **{name: 7}) for name in ("m1", "m2", "m3")})
    assert (len(plan.promoted), plan.lost) == (2, ())


@pytest.mark.parametrize(
    ("views", "reason", "yields_to_keep"),
    [
        ({"m1": view(5, m1=7, m2=StoreState(has_quorum=True))}, "m2 has a quorum", False),
        ({"m1": view(3, m1=7, m2=None, m3=None)}, "reach each other", False),
        ({"m1": view(3, m1=0)}, "no copy of the store", False),
        ({"m1": view(3, m1=7, m2=7)}, "reach each other", True),
        ({"m1": view(5, m1=7, m2=9)}, "m2 has the newest state", True),
        ({"m1": view(5, m1=7, m2=None)}, "cannot tell how new", True),
        ({"m1": view(3, has_mesh=True, m1=7), "m2": view(3, m2=7)}, "shoal node repair", True),
    ],
)
def test_recovery_is_refused(views, reason: str, yields_to_keep: bool) -> None:
    with pytest.raises(ClusterError, match=reason):
        choose(views)
    if yields_to_keep:
        assert choose(views, "M1").kept.name == "m1"
    else:
        with pytest.raises(ClusterError, match=reason):
            choose(views, "m1")


def test_choice_of_an_older_or_a_lost_manager_is_pointed_out() -> None:
    views = {"m1": view(5, m1=7, m2=9)}
    assert "The state of m2 is newer." in consequences(choose(views, "m1"))
    with pytest.raises(ClusterError, match="that are left: m1, m2"):
        choose(views, "m3")


DAMAGED = StoreState(commit=99, damage="Page 3 is invalid.")


@pytest.mark.parametrize("has_mesh", [False, True])
def test_intact_copy_wins_over_a_newer_damaged_one(has_mesh: bool) -> None:
    plan = choose({"m1": view(2, has_mesh=has_mesh, m1=7, m2=DAMAGED)})
    assert (plan.kept.name, names(plan.others)) == ("m1", ["m2"])
    assert "The copy of the store is damaged on m2." in consequences(plan)


@pytest.mark.parametrize(("size", "first_step"), [(1, "Restore a"), (2, "Start m2 if you can")])
def test_without_an_intact_copy_the_restore_is_advised(size: int, first_step: str) -> None:
    with pytest.raises(ClusterError, match=f"m1: Page 3 is invalid. {first_step}") as raised:
        choose({"m1": view(size, m1=DAMAGED)})
    assert "`shoal restore --force BACKUP`; every change" in str(raised.value)
