"""Update validation ignores invalid stored fields that the update leaves unchanged."""

from typing import Any

import msgspec
import pytest

from shoal.model.errors import ClusterError
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.service import check_service
from shoal.model.validate.updates import check_update

INVALID: dict[str, Any] = {
    "Hosts": ["nonsense"],
    "Isolation": "hyperv",
    "Sysctls": {"vm.swappiness": "1"},
}


def spec(replicas: int = 1, memory: int = 1 << 30, **container: Any) -> ServiceSpec:
    template = {
        "ContainerSpec": {"Image": "web", **container},
        "Resources": {"Limits": {"MemoryBytes": memory}, "SwapBytes": 1},
        "LogDriver": {"Name": "local", "Options": {"env-regex": "a{999999}"}},
    }
    document = {
        "Name": "web",
        "Labels": {"shoal.no.longer": "known"},
        "Mode": {"Replicated": {"Replicas": replicas}},
        "TaskTemplate": template,
    }
    return msgspec.convert(document, ServiceSpec)


@pytest.mark.parametrize(
    "update",
    [spec(2, **INVALID), spec(Image="web:2", **INVALID), spec(**INVALID | {"Hosts": []})],
    ids=["scale", "image", "one field corrected"],
)
def test_unchanged_invalid_fields_are_accepted(update: ServiceSpec) -> None:
    with pytest.raises(ClusterError):
        check_service(update)
    check_update(update, spec(**INVALID), check_service)


@pytest.mark.parametrize(
    ("update", "field"),
    [
        (spec(**INVALID | {"Hosts": ["other"]}), "Hosts"),
        (spec(Dir="relative", **INVALID), "Dir"),
        (spec(memory=0, **INVALID), "SwapBytes"),
    ],
)
def test_update_that_introduces_invalid_field_is_rejected(
    update: ServiceSpec, field: str
) -> None:
    with pytest.raises(ClusterError, match=field):
        check_update(update, spec(**INVALID), check_service)
