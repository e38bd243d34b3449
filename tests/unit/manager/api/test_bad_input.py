"""Bad input on every cluster route must give a 4xx that names the field.

Each request body gets one wrong value at a time, in every field that its type has. All of them
go through the decoder and the validation. Some, chosen by a seed, are also sent over HTTP to a
manager on a simulated store; nothing may be stored then.
"""

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec
import pytest

from agent.engine.creation import request_validation
from agent.engine.creation.container_create import config_of
from agent.engine.limits import Machine
from shoal.common.engine_http.body import decode
from shoal.common.engine_http.error_statuses import status_of
from shoal.model.container import ContainerCreate
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.spec.cluster import ClusterSpec, InitRequest
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.cluster import check_cluster, check_init
from shoal.model.validate.local_network import check_local_network
from shoal.model.validate.network import check_network
from shoal.model.validate.node import check_node
from shoal.model.validate.secrets_and_configs import check_spec
from shoal.model.validate.service import check_service
from tests.badinput.routes import CLUSTER, HOST, Entry
from tests.badinput.spoiling import Spoiled, spoil
from tests.badinput.values import refusal_fault
from tests.unit.manager.api.manager_api import Client, manager_api

SHARE = 150
"""How many invalid bodies per route are sent over HTTP."""

BODIES = {e.model: e.example.body for e in (*CLUSTER, *HOST) if e.model is not None}
RULES: dict[type[msgspec.Struct], list[Callable[[Any], None]]] = {
    ServiceSpec: [check_service],
    ClusterSpec: [check_cluster],
    InitRequest: [check_init],
    NodeSpec: [check_node],
    NetworkSpec: [check_network, check_local_network],
    PayloadSpec: [lambda spec: check_spec(spec, "secret", 500 << 10)],
    ContainerCreate: [
        lambda asked: request_validation.check(
            config_of(asked), asked.host_config, Machine(cpus=2), init=True
        )
    ],
}


@pytest.mark.parametrize("model", BODIES, ids=lambda model: model.__name__)
def test_invalid_bodies_are_rejected_with_the_field_name(model: type[msgspec.Struct]) -> None:
    seen = 0
    for case in spoil(model, BODIES[model]):
        seen += 1
        error = judged(model, case)
        assert error is not None or not case.wrong, f"{case.path} takes {case.value!r}"
        assert error is None or status_of(error) in (400, 403, 404, 501), (case, error)
        if case.named:
            assert isinstance(error, InvalidArgument)
            assert error.field == case.path, (case, error)
            assert case.path in str(error)
    assert seen > 5


def judged(model: type[msgspec.Struct], one: Spoiled) -> ClusterError | None:
    """Return the validation error, if any; any other exception is a bug."""
    try:
        body = decode(one.body, model)
        for check in RULES.get(model, []):
            check(body)
    except ClusterError as error:
        return error
    return None


@pytest.mark.slow
@pytest.mark.parametrize(
    "entry", [e for e in CLUSTER if e.model is not None], ids=lambda entry: str(entry.route)
)
async def test_rejected_body_stores_nothing(tmp_path: Path, entry: Entry) -> None:
    assert entry.model is not None
    wrong = [case for case in spoil(entry.model, entry.example.body) if case.wrong]
    chosen = random.Random(1).sample(wrong, min(SHARE, len(wrong)))
    async with manager_api(tmp_path) as (manager, client):
        before = manager.memory.revision
        for case in chosen:
            await refused(client, entry.route.method, entry.path, case)
        assert manager.memory.revision == before


async def refused(client: Client, method: str, path: str, one: Spoiled) -> None:
    status, answer = await client.ask(method, path, one.body)
    at_join = path in ("/swarm/init", "/swarm/join")  # the node is already in a cluster
    assert status == (503 if at_join else 400), (one, status, answer)
    assert refusal_fault(status, answer) == "", (one, answer)


@pytest.mark.parametrize(
    "entry", [e for e in CLUSTER if any(e.bad_paths())], ids=lambda entry: str(entry.route)
)
async def test_bad_paths_queries_and_filters_cause_no_server_error(
    tmp_path: Path, entry: Entry
) -> None:
    body = entry.example.body if entry.model is not None else None
    async with manager_api(tmp_path) as (_, client):
        for path in entry.bad_paths():
            status, answer = await client.ask(entry.route.method, path, body)
            assert status < 500 or "out of sequence" in answer["message"], (path, answer)
            if status >= 400:
                assert refusal_fault(status, answer) == "", (path, answer)
            assert status >= 400 or quote('{"nosuch":') not in path
