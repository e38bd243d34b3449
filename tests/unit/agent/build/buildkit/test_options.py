"""Parsing the build attributes that BuildKit clients send."""

import pytest

from agent.build.buildkit.definitions import definition_of
from agent.build.buildkit.options import HOST_GATEWAY_ADDRESS, parse_options
from shoal.model.errors import ClusterError


def test_named_contexts_are_resolved_per_platform() -> None:
    inputs = {"context:a::linux/amd64": definition_of("sha256:1")}
    attributes = {
        "context:a::linux/amd64": "input:context:a::linux/amd64",
        "input-metadata:context:a::linux/amd64": "{}",
        "context:b": "local:b",
        "frontend.caps": "moby.buildkit.frontend.contexts+forward",
        "context": "https://x.invalid/y.git",
    }
    found = parse_options(attributes, inputs)
    assert found.contexts_for("linux/amd64") == {"a": "docker-image://sha256:1", "b": "local:b"}
    with pytest.raises(ClusterError, match="a was not built for linux/arm64"):
        found.contexts_for("linux/arm64")
    assert found.context_url == "https://x.invalid/y.git"
    assert (found.dockerfile_directory, found.dockerfile) == ("", "Dockerfile")
    assert parse_options({}, {}).dockerfile_directory == "dockerfile"


def test_add_hosts_and_no_cache_stages_are_parsed() -> None:
    hosts = f"a={HOST_GATEWAY_ADDRESS},b=::1"
    request = parse_options({"add-hosts": hosts, "no-cache": "One,two"}, {}).request
    assert request.host_config.extra_hosts == ("a:host-gateway", "b:::1")
    assert request.use_cache
    assert request.uncached_stages == ("one", "two")
    assert not parse_options({"no-cache": ""}, {}).request.use_cache


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("contextsubdir", "x", "the build option contextsubdir is not supported"),
        ("requestid", "x", "--call=x is not supported"),
        ("frontend.caps", "moby.buildkit.frontend.x", "the client needs x"),
        ("context:a", "input:b", "has not sent the build context input:b"),
        ("add-hosts", "a=b", "invalid extra host 'a=b'"),
        ("force-network-mode", "bridge", "use default, host or none"),
    ],
)
def test_unsupported_or_invalid_options_are_rejected(
    name: str, value: str, reason: str
) -> None:
    with pytest.raises(ClusterError, match=reason):
        parse_options({name: value}, {})
