"""Parsing `RUN --mount` and `--network`, and rejecting invalid values."""

import re

import pytest

from shoal.model.dockerfile import words
from shoal.model.dockerfile.instructions import Instruction, parse
from shoal.model.dockerfile.lines import parse_line
from shoal.model.dockerfile.run_options import (
    RunMount,
    RunOptions,
    check_run_options,
    mount_fields,
    parse_run_options,
)
from shoal.model.errors import ClusterError, InvalidArgument, Unimplemented


def instruction(flags: str) -> Instruction:
    return parse(parse_line(f"RUN {flags} true", number=3))


def read(flags: str, **variables: str) -> RunOptions:
    return parse_run_options(instruction(flags), lambda text: words.expand(text, variables))


def mount(text: str) -> RunMount:
    [found] = read(f"--mount={text}").mounts
    return found


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("target=/x", RunMount(target="/x")),
        (
            "from=build,src=a/../b,dst=x,rw",
            RunMount(target="x", origin="build", source="b", read_only=False),
        ),
        ("type=bind,target=.,ro=true", RunMount(target=".")),
        (
            "type=cache,target=/root/.cache/",
            RunMount(type="cache", target="/root/.cache/", id="/root/.cache", read_only=False),
        ),
        (
            "type=CACHE,id=apt,destination=/x,sharing=locked,mode=0700,uid=5,gid=6,readonly",
            RunMount(
                type="cache",
                target="/x",
                id="apt",
                sharing="locked",
                mode=0o700,
                uid=5,
                gid=6,
            ),
        ),
        (
            "type=tmpfs,target=/t,size=64m",
            RunMount(type="tmpfs", target="/t", size=64 << 20, read_only=False),
        ),
        (
            "type=secret,id=aws,required",
            RunMount(type="secret", id="aws", target="/run/secrets/aws", required=True),
        ),
        (
            "type=secret,target=/root/.aws/key,mode=0444",
            RunMount(type="secret", id="key", target="/root/.aws/key", mode=0o444),
        ),
        ("type=secret,id=key,env=KEY", RunMount(type="secret", id="key", env="KEY")),
        ("type=secret,source=key,target=/k", RunMount(type="secret", id="key", target="/k")),
        ("type=ssh", RunMount(type="ssh", id="default")),
        (
            "'type=secret,\"id=a,b\"'",
            RunMount(type="secret", id="a,b", target="/run/secrets/a,b"),
        ),
    ],
)
def test_mount_options_are_parsed_for_each_type(text: str, found: RunMount) -> None:
    assert mount(text) == found


def test_cache_key_includes_all_options_with_variables_expanded() -> None:
    found = read("--network=none --mount=type=cache,dst=/$A --mount=target=/y", A="x")
    assert [entry.target for entry in found.mounts] == ["/x", "/y"]
    assert found.network == "none"
    assert found.written == (
        "--mount=type=cache,target=/x",
        "--mount=target=/y",
        "--network=none",
    )
    assert read("--network=default --security=sandbox") == RunOptions()


@pytest.mark.parametrize(
    ("flags", "reason"),
    [
        ("--foo=1", "unknown flag: --foo"),
        ("--mount", "missing a value on flag: --mount"),
        ("--mount=type=volume,target=/x", 'unsupported mount type "volume": use bind, cache,'),
        ("--mount=targt=/x", "unexpected key 'targt' in 'targt=/x'"),
        ("--mount=target", "invalid field 'target' must be a key=value pair"),
        ("--mount=type=cache", "a mount of type cache needs a target"),
        ("--mount=target=/x,required=true", "unexpected key 'required' for mount type 'bind'"),
        ("--mount=target=/x,mode=0700", "unexpected key 'mode' for mount type 'bind'"),
        ("--mount=target=/x,from=$A", "'from' doesn't support variable expansion"),
        ("--mount=target=/x,ro=maybe", "invalid value for readonly: 'maybe'"),
        ("--mount=type=cache,target=/x,sharing=all", 'unsupported sharing value "all"'),
        ("--mount=type=cache,target=/x,source=/y", "needs a from"),
        ("--mount=type=cache,target=/x,mode=0788", "invalid value '0788' for mode"),
        ("--mount=type=cache,target=/x,mode=", "invalid value '' for mode"),
        ("--mount=type=cache,target=/x,uid=-1", "invalid value '-1' for uid"),
        ("--mount=type=tmpfs,target=/x,size=big", "invalid value for size"),
        ("--mount=type=secret", "a secret mount needs an id or a target"),
        ("--mount=type=secret,id=a,source=b", "a source or an id, not both"),
        ("--mount=type=secret,id=a,env=", "invalid value for env"),
        ("--mount=type=secret,id=a,rw", "a mount of type secret cannot be writable"),
        ("--mount=type=ssh,source=a", "unexpected key 'source' for mount type 'ssh'"),
        ("""--mount='"type=ssh'""", "invalid mount"),
        ("--network=bridge", 'invalid network mode "bridge": use default, none or host'),
        ("--network=none --network=host", "duplicate flag specified: --network"),
        ("--security=lax", 'security "lax" is not valid'),
        (" ".join(["--mount=type=ssh"] * 101), "100 mounts at most"),
    ],
)
def test_invalid_run_flag_is_rejected(flags: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=re.escape(reason)):
        read(flags)


@pytest.mark.parametrize("flag", ["--security=insecure", "--device=vendor.com/gpu"])
def test_unsupported_run_flag_is_rejected_by_name(flag: str) -> None:
    with pytest.raises(Unimplemented, match=f"RUN {flag} is not supported"):
        read(flag)


def test_invalid_flag_is_reported_with_line_before_the_build() -> None:
    check_run_options([instruction("--mount=type=$T,target=/x"), parse(parse_line("CMD a"))])
    with pytest.raises(ClusterError, match="dockerfile parse error on line 3: unknown flag"):
        check_run_options([instruction("--foo=1")])


def test_mount_fields_are_readable_before_expansion() -> None:
    flags = "--mount=from=a,type=$T --mount=dst=/x --network=none --mount=wrong"
    assert list(mount_fields(instruction(flags))) == [
        {"from": "a", "type": "$T"},
        {"target": "/x"},
    ]
