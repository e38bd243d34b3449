"""The format of `policy.json`, and which of its rules applies to an image."""

import json
from typing import Any

import pytest

from agent.images.trust.policy import AcceptAnything, Reject, find_rule, parse_policy, scopes_of
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import parse_reference

REJECT = [{"type": "reject"}]
ACCEPT = [{"type": "insecureAcceptAnything"}]
KEYS: dict[str, Any] = {"type": "signedBy", "keyType": "GPGKeys"}


def content(**transports: Any) -> bytes:
    return json.dumps({"default": REJECT, "transports": transports}).encode()


def test_scopes_are_listed_from_most_to_least_specific() -> None:
    digest = "sha256:" + "0" * 64
    image = parse_reference(f"r.example.com:5000/a/b:1@{digest}")
    assert list(scopes_of(image)) == [
        f"r.example.com:5000/a/b@{digest}",
        "r.example.com:5000/a/b:1",
        "r.example.com:5000/a/b",
        "r.example.com:5000/a",
        "r.example.com:5000",
        "*.example.com",
        "*.com",
    ]


def test_only_the_most_specific_rule_applies() -> None:
    docker = {"docker.io/library": ACCEPT, "docker.io/library/x:1": REJECT, "*.io": REJECT}
    policy = parse_policy(content(docker=docker, dir={"/x": ACCEPT}), "p")
    found = {
        name: find_rule(policy, parse_reference(name).tagged())
        for name in ("x", "x:1", "team/x", "r.example/x")
    }
    assert {name: rule.scope for name, rule in found.items()} == {
        "x": "docker.io/library",
        "x:1": "docker.io/library/x:1",
        "team/x": "*.io",
        "r.example/x": "default",
    }
    assert found["x"].requirements == (AcceptAnything(),)
    assert found["r.example/x"].requirements == (Reject(),)


def test_transport_default_applies_to_unnamed_images() -> None:
    policy = parse_policy(content(docker={"": ACCEPT}), "p")
    assert find_rule(policy, None).requirements == (AcceptAnything(),)
    assert find_rule(parse_policy(content(), "p"), None).requirements == (Reject(),)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_policy_with_or_without_bom_is_parsed(encoding: str) -> None:
    text = '{\r\n "default": [{"type": "reject"}]\r\n}\r\n'
    assert parse_policy(text.encode(encoding), "p").default == (Reject(),)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        (b"", "p is not valid JSON: Expecting value: line 1"),
        (b"{}", "missing required field `default`"),
        (b'{"default": []}', "length >= 1 - at `\\$.default`"),
        (b'{"default": [{"type": "rejct"}]}', "'rejct' - at .*types are insecureAcceptAnyth"),
        (b'{"default": [{"type": "reject", "x": 1}]}', "unknown field `x` - at `\\$.default"),
        (
            b'{"default": [{"type": "reject"}], // no\n}',
            "line 1 .*: the format has no comments",
        ),
        (b'{"default": [{"type": "reject"}], "default": []}', "'default' appears twice"),
        (b"[" * 100_000, "p is invalid"),
        (
            content(docker={"busybox": REJECT}),
            "'busybox' would match no image: it must be HOST",
        ),
        (content(docker={"r.example/": REJECT}), "'r.example/' would match no image"),
        (content(docker={"*.example/x": REJECT}), "would match no image"),
        (content(docker={"": [KEYS]}), "exactly one of keyPath, keyPaths, keyData - at"),
        (
            content(docker={"": [{**KEYS, "keyPath": "a", "keyData": "Yg=="}]}),
            "keyData, not keyPath and keyData",
        ),
        (content(docker={"": [{**KEYS, "keyPath": "a", "keyType": "x"}]}), "must be 'GPGKeys'"),
    ],
)
def test_invalid_policy_gets_a_specific_error(text: bytes, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        parse_policy(text, "p")
