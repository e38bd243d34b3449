"""Problems word their fixes in one place, and the last release's client can read them."""

import ast
import re

import msgspec

from shoal.common.host.own_files import ROOT
from shoal.model.api.problems import (
    Action,
    ComposeEdit,
    Input,
    Problem,
    ProblemKind,
    Request,
    Severity,
)
from tests.architecture.test_advice import messages
from tests.upgrade.versions import Version

DOCKER = re.compile(r"\bdocker( [a-z (]|$)")
OUTSIDE_APPS = {
    "service_actions.py": "its steps for a service outside apps",
    "floating_ip.py": "the service of keepalived",
    "cluster.py": "the configs and secrets that fill the store",
    "root_expiry.py": "the rotation of the CA, for which shoal has no command",
    "causes.py": "it takes that command out of a pull error",
}


def test_no_problem_of_an_app_spells_out_a_docker_command() -> None:
    files = (
        *(ROOT / "manager/monitoring/problems").glob("*.py"),
        *(ROOT / "manager/orchestration/scheduler").glob("*.py"),
        ROOT / "manager/state/app_policies/container_data.py",
    )
    found = {
        file.name
        for file in files
        if any(map(DOCKER.search, messages(ast.parse(file.read_text()))))
    }
    assert found == OUTSIDE_APPS.keys(), "use `ServiceSteps`"


def test_problems_have_only_the_kinds_that_released_clients_decode() -> None:
    """One unknown kind makes such a client reject the whole list. Take the nearest kind."""
    assert (len(ProblemKind), len(Severity)) == (32, 3)


def test_client_of_the_last_release_decodes_every_kind_with_the_fields_of_today(
    eighth: Version,
) -> None:
    edit = ComposeEdit(key="image", value="web:2")
    actions = (
        Action(label="Edit", command="", note="Edit it.", edits=(edit,), role="deployer"),
        Action(
            label="Press",
            command="shoal status",
            request=Request(path="/a", body={"A": 1}),
            inputs=(Input(name="a", label="A"),),
        ),
    )
    fields = {"title": "Title", "reason": "Reason.", "actions": actions, "apps": ("shop",)}
    problems = [
        Problem(id=f"{kind}/{severity}", kind=kind, severity=severity, **fields)
        for kind in ProblemKind
        for severity in Severity
    ]
    decoded = eighth.run("decoded_problems.py", told=msgspec.json.encode(problems))
    assert decoded.decode().split() == [problem.id for problem in problems]
