"""The secrets and configs that a node receives: templates and message sizes."""

import pytest

from manager.dispatcher.assignments.builder import (
    DecryptedSecrets,
    SharedAssignments,
    TaskAssignments,
    assignments_for,
    complete_difference,
    split_difference,
)
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from manager.store.memory import Memory
from shoal.common.engine_http.body import convert
from shoal.model.assignment import Assignments, Difference, Payload
from shoal.model.ids import ConfigID, NodeID, SecretID, ServiceID, TaskID
from shoal.model.objects import Config, Node, Secret, Task, TaskStatus
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState

NODE = NodeID("n" * 25)
TEMPLATE = '{{.Service.Name}} {{secret "pw"}} {{config "plain"}} {{env "A"}}{{env "B"}}'


def task(state: TaskState = TaskState.RUNNING, desired: TaskState = TaskState.RUNNING) -> Task:
    container = {
        "Image": "a",
        "Env": ["A=x"],
        "Secrets": [{"SecretID": "s1", "SecretName": "one", "File": {"Name": "pw"}}],
        "Configs": [
            {"ConfigID": "c1", "ConfigName": "plain", "File": {"Name": "plain"}},
            {"ConfigID": "c2", "ConfigName": "made", "File": {"Name": "made"}},
        ],
    }
    spec = convert({"Name": "web", "TaskTemplate": {"ContainerSpec": container}}, ServiceSpec)
    return Task(
        id=TaskID("t1"),
        service_id=ServiceID("web"),
        spec_version=1,
        service_spec=spec,
        slot=1,
        node_id=NODE,
        desired_state=desired,
        status=TaskStatus(state=state),
    )


def assignments(of: Task, template: str = TEMPLATE, *, secret: bool = True) -> Assignments:
    view = Memory()
    view.put(Node(id=NODE))
    view.put(of)
    if secret:
        view.put(Secret(id=SecretID("s1"), name="one", sealed=b"sealed"))
    view.put(Config(id=ConfigID("c1"), name="plain", data=b"as it is {{}}"))
    made = Config(id=ConfigID("c2"), name="made", data=template.encode(), templating="golang")
    view.put(made)
    decrypted = DecryptedSecrets({}, lambda found: b"opened " + found.sealed)
    part, parts = SharedAssignments(), NetworkAssignments()
    return assignments_for(
        view, NODE, part, parts, decrypted, lambda task: False, TaskAssignments()
    )


def test_secrets_are_decrypted_and_templates_expanded_per_task() -> None:
    found = assignments(task())
    assert found.secrets == {"s1": Payload(id="s1", data=b"opened sealed")}
    assert found.configs["c1"].data == b"as it is {{}}"
    assert found.configs["c2.t1"].data == b"web opened sealed as it is {{}} x"
    (assigned,) = found.tasks.values()
    assert [ref.config_id for ref in assigned.container.configs] == ["c1", "c2.t1"]


@pytest.mark.parametrize(
    ("state", "desired"),
    [
        (TaskState.COMPLETE, TaskState.RUNNING),
        (TaskState.FAILED, TaskState.RUNNING),
        (TaskState.RUNNING, TaskState.SHUTDOWN),
        (TaskState.RUNNING, TaskState.REMOVE),
    ],
)
def test_stopped_or_stopping_task_gets_no_secrets_or_configs(
    state: TaskState, desired: TaskState
) -> None:
    found = assignments(task(state, desired))
    assert len(found.tasks) == 1
    assert (found.secrets, found.configs) == ({}, {})


def test_missing_secret_or_failed_template_yields_error() -> None:
    found = assignments(task(), '{{secret "nope"}}', secret=False)
    assert found.secrets["s1"].error == "one does not exist any more"
    assert "secret target nope not found" in found.configs["c2.t1"].error


def test_large_configs_are_split_into_bounded_messages() -> None:
    names = [f"c{number}" for number in range(5)]
    change = Difference(configs=tuple(Payload(id=name, data=b"x" * 40) for name in names))
    found = split_difference(change, 100)
    assert [len(part.configs) for part in found] == [2, 2, 1]
    assert [config.id for part in found for config in part.configs] == names
    small = complete_difference(assignments(task()))
    assert split_difference(small) == [small]
