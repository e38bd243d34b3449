"""Parsing of the query and headers of `POST /build`."""

import base64
import json
from typing import Any
from urllib.parse import urlencode

import pytest
from aiohttp.test_utils import make_mocked_request

from agent.api.build.query import parse_build_request
from agent.build.builder.request import BuildRequest
from shoal.common.engine_http.call import Call
from shoal.model.container import Ulimit
from shoal.model.errors import InvalidArgument, Unimplemented


def asked(headers: dict[str, str] | None = None, /, **query: Any) -> BuildRequest:
    path = f"/build?{urlencode(query, doseq=True)}"
    request = make_mocked_request("POST", path, headers=headers or {})
    return parse_build_request(Call(request, (1, 50), "/build", {}, {}))


def test_empty_query_gives_defaults() -> None:
    assert asked(version="1") == BuildRequest()


def test_all_query_parameters_are_parsed() -> None:
    wishes = asked(
        t=["a", "a:latest", "h:5000/b:1"],
        buildargs=json.dumps({"a": "1", "b": None}),
        labels='{"l":"m"}',
        cachefrom='["c"]',
        ulimits='[{"name":"nofile","Soft":1,"HARD":2}]',
        nocache="1",
        pull="true",
        rm="0",
        memory="64",
        memswap="-1",
        networkmode="host",
        extrahosts=["x:1.2.3.4", "y:::1"],
        shmsize="7",
        target="one",
    )
    assert wishes.tags == ("docker.io/library/a:latest", "h:5000/b:1")
    assert (wishes.build_args, wishes.labels) == ({"a": "1", "b": None}, {"l": "m"})
    assert (wishes.cache_from, wishes.use_cache, wishes.pull) == (("c",), False, True)
    assert (wishes.remove, wishes.always_remove, wishes.target) == (False, False, "one")
    host = wishes.host_config
    assert host.ulimits == (Ulimit(name="nofile", soft=1, hard=2),)
    assert (host.memory, host.memory_swap, host.shm_size, host.network_mode) == (
        64,
        -1,
        7,
        "host",
    )
    assert host.extra_hosts == ("x:1.2.3.4", "y:::1")


def test_forcerm_overrides_rm() -> None:
    assert asked(rm="1") == asked()
    assert asked(rm="0", forcerm="1") == BuildRequest(always_remove=True)


def test_registry_config_header_is_parsed_or_ignored_if_invalid() -> None:
    given = {"h:5000": {"Username": "me", "password": "pw", "email": None}, "other": {}}
    header = base64.urlsafe_b64encode(json.dumps(given).encode()).decode().rstrip("=")
    auths = asked({"X-Registry-Config": header}).auths
    assert [(name, auth.password) for name, auth in auths.items()] == [("h:5000", "pw")]
    assert asked({"X-Registry-Config": "!"}).auths == {}


@pytest.mark.parametrize(
    ("query", "field"),
    [
        ({"t": "a@sha256:" + "0" * 64}, "t"),
        ({"buildargs": "{"}, "buildargs"),
        ({"ulimits": "{}"}, "ulimits"),
        ({"platform": "foobar"}, "platform"),
        ({"memory": "much"}, "memory"),
        ({"version": "3"}, "version"),
        ({"securityopt": "x"}, "securityopt"),
        ({"isolation": "hyperv"}, "isolation"),
    ],
)
def test_invalid_parameter_is_rejected_with_its_name(query: dict[str, str], field: str) -> None:
    with pytest.raises(InvalidArgument) as refused:
        asked(**query)
    assert refused.value.field == field


@pytest.mark.parametrize("query", [{"squash": "1"}, {"outputs": "[{}]"}])
def test_squash_and_classic_outputs_are_unimplemented(query: dict[str, str]) -> None:
    with pytest.raises(Unimplemented):
        asked(**query)
