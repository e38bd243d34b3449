"""Which build arguments are there, and with which value."""

import pytest
from msgspec.structs import replace

from shoal.model.dockerfile.build_args import BuildArgs, platform_arguments
from shoal.model.dockerfile.instructions import Instruction, Pair
from shoal.model.errors import InvalidArgument


def test_what_is_given_stands_over_defaults() -> None:
    found = BuildArgs({"a": "given", "b": None, "c": "never asked for"})
    found.declare([Pair("a", "1"), Pair("b", "2"), Pair("d", None)])
    assert found.values() == {"a": "given", "b": "2"}
    assert found.unused() == ["c"]


def test_a_stage_names_them_anew() -> None:
    found = BuildArgs({})
    found.declare_global([Pair("v", "1")])
    assert found.global_values() == {"v": "1"}
    stage = found.for_next_stage()
    assert stage.values() == {}
    stage.declare([Pair("v", None)])
    assert stage.values() == {"v": "1"}


def test_the_environment_of_commands() -> None:
    found = BuildArgs({"HTTP_PROXY": "p", "b": "2"})
    found.declare([Pair("b", None), Pair("a", "1")])
    assert found.environment(["a=image's"]) == ("HTTP_PROXY=p", "b=2")
    assert found.for_history(("HTTP_PROXY=p", "b=2")) == ("b=2",)
    found.declare([Pair("HTTP_PROXY", None)])
    assert found.for_history(("HTTP_PROXY=p",)) == ("HTTP_PROXY=p",)
    assert not found.unused()


def test_automatic_arguments() -> None:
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
def test_which_of_env_and_arg_counts(automatic: dict[str, str] | None, value: str) -> None:
    """For BuildKit the later one, else always the ENV."""
    found = BuildArgs({}, automatic)
    found.declare([Pair("a", "arg")])
    assert found.variables({"a": "env"}) == {"a": value}
    assert found.environment(["a=env"]) == (() if value == "env" else ("a=arg",))
    found.set_by_env([Pair("a", "env")])
    assert found.variables({"a": "env"}) == {"a": "env"}
    assert found.environment(["a=env"]) == ()


def test_defaults_see_the_arguments_before_them() -> None:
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
