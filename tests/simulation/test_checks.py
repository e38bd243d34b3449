"""Tests the invariant checks: each planted fault must be detected within a few seeds."""

import asyncio
from collections.abc import Callable
from functools import partial

import pytest

from tests.builders import make_resources, make_spec
from tests.simulation import planted_faults
from tests.simulation.components import Components
from tests.simulation.faults import unplug
from tests.simulation.planted_faults import Decide, planted
from tests.simulation.scripted import play, running, start_service, update_service
from tests.simulation.world import History, World, simulate

SOON = 20
"""The number of seeds within which a fault must be found."""


@pytest.mark.parametrize(
    ("row", "fault", "sentence", "first"),
    [
        ("update", planted_faults.update_all_at_once, "down for an update that allows", 5),
        ("schedule", planted_faults.schedule_on_taken_ports, "have port", 1),
        ("start", planted_faults.start_without_delay, "before its delay", 0),
        ("start", planted_faults.start_beside, "was started on", 3),
        ("reaper", planted_faults.reap_what_lives, "was deleted while", 0),
        ("replicated", planted_faults.one_too_many, "slots for", 0),
        (
            "replicated",
            planted_faults.keep_what_was_taken_back,
            "version is not the service's",
            3,
        ),
        ("enforcer", planted_faults.stop_what_fits, "for no reason", 16),
        ("schedule", planted_faults.wait_in_silence, "does not say why", 10),
        ("networks", planted_faults.networks_anywhere, "which a host reaches", 1),
        ("subnets", planted_faults.hosts_anywhere, "which a host reaches", 0),
        ("volume claims", planted_faults.claim_no_volumes, "but its volume is on", 20),
        ("jobs", planted_faults.too_many_at_once, "at once", 2),
        ("jobs", planted_faults.too_many_completions, "completions of", 3),
    ],
)
@pytest.mark.slow
def test_planted_fault_in_a_decider_is_detected(
    row: str, fault: Decide, sentence: str, first: int
) -> None:
    table = planted(row, fault)
    _is_objected_to(sentence, first, lambda seed: simulate(seed, table))


@pytest.mark.parametrize(
    ("components", "sentence", "first"),
    [
        (Components(draining=planted_faults.DrainsAtOnce), "still leads to it", 1),
        (Components(sender=planted_faults.TellsAllSecrets), "that no task there needs", 1),
        (Components(worker=planted_faults.KeepsItsNetwork), "has a part in the network", 10),
    ],
)
def test_planted_fault_in_a_component_is_detected(
    components: Components, sentence: str, first: int
) -> None:
    _is_objected_to(sentence, first, lambda seed: simulate(seed, components=components))


def test_stopping_tasks_of_down_nodes_is_found_in_short_outages() -> None:
    async def script(world: World) -> None:
        service = await start_service(world)
        await unplug(world, max(running(world, service)), 8)

    table = planted("start", planted_faults.stop_tasks_of_down_nodes)
    with pytest.raises(AssertionError, match="no successor has taken its place"):
        play(3, script, table=table)


def test_stop_for_a_successor_without_room_is_found() -> None:
    async def script(world: World) -> None:
        service = await start_service(world, make_spec(image="web"), 1)
        too_large = make_spec(image="web", reserve=make_resources(cpus=1000))
        await update_service(world, service, too_large)
        await asyncio.sleep(5)
        await update_service(world, service, make_spec(image="web"))

    play(3, script)
    table = planted("replacements", planted_faults.stop_for_any_refusal)
    with pytest.raises(AssertionError, match="successors that do not all fit"):
        play(3, script, table=table)


@pytest.mark.slow
def test_session_on_a_lagging_manager_is_detected_with_slow_watches() -> None:
    components = Components(sessions=planted_faults.hasty_sessions)
    run = partial(simulate, components=components, faults=("slow watch",))
    _is_objected_to("and it has applied", 1, run)


def _is_objected_to(sentence: str, first: int, history: Callable[[int], History]) -> None:
    """Try the seed that once showed the fault, then others, as deciders may have changed."""
    seen: list[str] = []
    for seed in (first, *range(SOON)):
        violations = history(seed).violations
        if any(sentence in violation for violation in violations):
            return
        seen.extend(violations)
    raise AssertionError(f"nothing said {sentence!r} in {SOON} seeds, but: {seen[:5]}")


@pytest.mark.parametrize("row", ["replicated", "update", "allocate"])
@pytest.mark.slow
def test_decider_error_for_one_service_does_not_block_others(row: str) -> None:
    """Only that service fails to converge, and the run continues."""
    raised: list[str] = []
    for seed in range(4):
        history = simulate(seed, planted_faults.raising(row, raised))
        for violation in history.violations:
            assert violation.startswith("no rest: "), history.report()
            told = violation.replace("; it is tried again", "")  # part of the failure's message
            said = told.removeprefix("no rest: ").split("; ")
            foreign = [reason for reason in said if planted_faults.POISONED not in reason]
            assert not foreign, foreign
    assert raised, "no history had the service"
