"""Which build arguments are in scope, and their values."""

import pytest
from msgspec.structs import replace

from shoal.model.dockerfile.build_args import BuildArgs, platform_arguments
from shoal.model.dockerfile.instructions import Instruction, Pair
from shoal.model.errors import InvalidArgument


def test_given_values_override_defaults() -> None:
    found = BuildArgs({"a": "given", "b": None, "c": "never asked for"})
    found.declare([Pair("a", "1"), Pair("b", "2"), Pair("d", None)])
    assert found.values() == {"a": "given", "b": "2"}
    assert found.unused() == ["c"]


def test_stage_must_redeclare_global_arguments() -> None:
    found = BuildArgs({})
    found.declare_global([Pair("v", "1")])
    assert found.global_values() == {"v": "1"}
    stage = found.for_next_stage()
    assert stage.values() == {}
    stage.declare([Pair("v", None)])
    assert stage.values() == {"v": "1"}


def test_run_environment_has_arguments_and_history_omits_proxies() -> None:
    found = BuildArgs({"HTTP_PROXY": "p", "b": "2"})
    found.declare([Pair("b", None), Pair("a", "1")])
    assert found.environment(["a=image's"]) == ("HTTP_PROXY=p", "b=2")
    assert found.for_history(("HTTP_PROXY=p", "b=2")) == ("b=2",)
    found.declare([Pair("HTTP_PROXY", None)])
    assert found.for_history(("HTTP_PROXY=p",)) == ("HTTP_PROXY=p",)
    assert not found.unused()


def test_platform_arguments_are_predefined_and_overridable() -> None:
    automatic = platform_arguments("TARGET", "linux/arm64")
    found = BuildArgs({"TARGETOS": "mine"}, automatic)
    found.declare_global([Pair("TARGETARCH", None)])
    assert found.global_values()["TARGETPLATFORM"] == "linux/arm64"
    assert found.global_values()["TARGETARCH"] == "arm64"
    stage = found.for_next_stage()
    assert stage.values() == {}
    stage.declare([Pair("TARGETOS", None), Pair("TARGETARCH", None)])
    assert stage.values() == {"TARGETOS": "mine", "TARGETARCH": "arm64"}


@pytest.mark.parametrize(("automatic", "value"), [({}, "arg"), (None, "env")])
def test_precedence_of_env_and_arg_depends_on_builder(
    automatic: dict[str, str] | None, value: str
) -> None:
    """With BuildKit the later one wins; otherwise always ENV."""
    found = BuildArgs({}, automatic)
    found.declare([Pair("a", "arg")])
    assert found.variables({"a": "env"}) == {"a": value}
    assert found.environment(["a=env"]) == (() if value == "env" else ("a=arg",))
    found.set_by_env([Pair("a", "env")])
    assert found.variables({"a": "env"}) == {"a": "env"}
    assert found.environment(["a=env"]) == ()


def test_defaults_can_reference_earlier_arguments() -> None:
    pairs = (Pair("a", "1"), Pair("b", "$a"), Pair("c", "${none:?missing}"), Pair("d", "$c"))
    more = (Pair("OS", None), Pair("e", "$OS"))
    argument = Instruction(name="ARG", text="", pairs=pairs + more)
    found = BuildArgs({"c": "given"}, {"OS": "linux"})
    found.apply(found.expand(argument, {"a": "0"}, "\\"))
    assert found.values() == {
        "a": "1",
        "b": "1",
        "c": "given",
        "d": "given",
        "OS": "linux",
        "e": "linux",
    }
    with pytest.raises(InvalidArgument, match="none: missing"):
        BuildArgs({}, {}).expand(argument, {}, "\\")
    classic = BuildArgs({}).expand(replace(argument, pairs=pairs[:2]), {"a": "0"}, "\\")
    assert classic.pairs == (Pair("a", "1"), Pair("b", "0"))
