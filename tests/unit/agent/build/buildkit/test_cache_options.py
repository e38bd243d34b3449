"""`--cache-to` and `--cache-from`."""

import pytest

from agent.build.buildkit.cache_options import CachePlace, parse_cache_places
from proto.buildkit.control_pb2 import CacheOptionsEntry
from shoal.model.errors import ClusterError


def parse(flag: str, kind: str, **options: str) -> CachePlace:
    [place] = parse_cache_places(flag, [CacheOptionsEntry(Type=kind, Attrs=options)])
    return place


def test_inline_registry_and_local_caches_are_parsed() -> None:
    assert parse("--cache-to", "inline") == CachePlace(kind="inline")
    place = parse("--cache-to", "registry", ref="r.example/a", mode="max")
    assert place.has_all_stages
    assert place.reference.full == "r.example/a:latest"
    place = parse("--cache-from", "local", src="/x", digest="sha256:1", tag="latest")
    assert place == CachePlace(kind="local", place="/x", digest="sha256:1")


@pytest.mark.parametrize(
    ("flag", "kind", "options", "said"),
    [
        ("--cache-to", "azblob", {}, "--cache-to type=azblob is not supported"),
        ("--cache-from", "inline", {}, "use registry or local"),
        ("--cache-to", "registry", {}, "needs ref="),
        ("--cache-to", "registry", {"ref": "A B"}, "reference"),
        ("--cache-to", "local", {"dest": "/x", "mode": "most"}, "'most'"),
        ("--cache-to", "local", {"dest": "/x", "compression": "zstd"}, "compression=zstd"),
        ("--cache-to", "local", {"dest": "/x", "reset": "true"}, "reset=true"),
    ],
)
def test_unsupported_cache_options_are_rejected(
    flag: str, kind: str, options: dict[str, str], said: str
) -> None:
    with pytest.raises(ClusterError) as refused:
        parse(flag, kind, **options)
    assert said in str(refused.value)
