"""Which checks of the ingress are due, and when their failures are reported."""

from agent.ingress.check_history import (
    MAX_FAILING_TASKS,
    PEER_MEMORY_SECONDS,
    TASKS_PER_ROUND,
    Check,
    CheckHistory,
)
from agent.network.connections.half_open import Answer
from shoal.model.api.node_checks.ingress_checks import PathPart
from tests.builders import at

TASK, PORT = Check(PathPart.TASK, "10.0.0.2", 80), Check(PathPart.PORT, port=443)
PEER = Check(PathPart.PEER, "n2", 443)
MINUTE = range(10, 70, 5)


def failed(history: CheckHistory, answers: dict[Check, Answer], times) -> list[Check]:
    for now in times:
        history.add({c: answers[c] for c in history.next_round(answers)}, now, at(now))
    return [Check(f.step, f.address, f.port) for f in history.report().failed]


def many_tasks(count: int) -> list[Check]:
    return [Check(PathPart.TASK, f"10.0.{n // 256}.{n % 256}", 80) for n in range(count)]


def test_failure_is_reported_only_once_it_has_lasted_and_ends_with_one_success() -> None:
    history = CheckHistory()
    assert not failed(history, {TASK: Answer.NONE}, range(0, 45, 5))
    assert failed(history, {TASK: Answer.REFUSED}, [45]) == [TASK]
    (check,) = history.report().failed
    assert (check.since, check.is_refused) == (at(0), True)
    assert not failed(history, {TASK: Answer.OPEN}, [50])
    assert not failed(history, {TASK: Answer.NONE}, range(55, 95, 5))


def test_two_failures_around_a_long_pause_are_not_reported() -> None:
    assert not failed(CheckHistory(), {TASK: Answer.NONE}, [0, 600])


def test_task_that_leaves_the_routes_is_forgotten() -> None:
    history = CheckHistory()
    assert failed(history, {TASK: Answer.NONE}, MINUTE)
    assert not failed(history, {}, [75])
    assert not history.has_failures


def test_own_port_fails_if_another_program_answers() -> None:
    assert failed(CheckHistory(), {PORT: Answer.OPEN}, MINUTE) == [PORT]
    assert not failed(CheckHistory(), {PORT: Answer.OPEN_HERE}, MINUTE)


def test_other_nodes_port_fails_only_for_a_day_after_it_was_open() -> None:
    history = CheckHistory()
    assert not failed(history, {PEER: Answer.NONE}, MINUTE)
    assert not history.has_failures
    assert not history.report().reached_nodes
    failed(history, {PEER: Answer.OPEN}, [0])
    assert history.report().reached_nodes == ("n2",)
    assert failed(history, {PEER: Answer.NONE}, MINUTE) == [PEER]
    assert not history.report().reached_nodes
    assert not failed(history, {PEER: Answer.NONE}, [PEER_MEMORY_SECONDS + 1])


def test_many_tasks_take_turns_in_rounds_of_a_fixed_size() -> None:
    history, tasks, seen = CheckHistory(), many_tasks(5 * TASKS_PER_ROUND), set()
    for now in range(5):
        due = history.next_round([PORT, *tasks])
        assert len(due) == TASKS_PER_ROUND + 1
        history.add(dict.fromkeys(due, Answer.OPEN_HERE), now, at(now))
        seen.update(due)
    assert seen == {PORT, *tasks}


def test_report_of_a_large_outage_is_bounded() -> None:
    answers = dict.fromkeys(many_tasks(1000), Answer.NONE)
    assert len(failed(CheckHistory(), answers, MINUTE)) == MAX_FAILING_TASKS
