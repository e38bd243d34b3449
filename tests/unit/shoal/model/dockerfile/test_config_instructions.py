"""How Dockerfile instructions change an image configuration."""

import pytest

from shoal.model.container import ContainerConfig, HealthConfig
from shoal.model.dockerfile import config_instructions
from shoal.model.dockerfile.config_instructions import StageState
from shoal.model.dockerfile.expansion_limit import Expander
from shoal.model.dockerfile.instructions import parse
from shoal.model.dockerfile.lines import read_lines
from shoal.model.errors import InvalidArgument


def done(text: str, config: ContainerConfig | None = None) -> StageState:
    state = StageState(config=config or ContainerConfig())
    for line in read_lines(text).lines:
        variables = config_instructions.variables_of(state.config)
        instruction = config_instructions.expand_variables(
            parse(line), variables, "\\", Expander()
        )
        state = config_instructions.apply_instruction(state, instruction)
    return state


def test_env_is_expanded_in_later_instructions() -> None:
    state = done(
        'ENV a=1 b=2\nENV a=3 c="$a$b"\nUSER $c\nWORKDIR /x\nWORKDIR y/$none\nLABEL l=$c'
    )
    config = state.config
    assert config.env == ("a=3", "b=2", "c=12")
    assert (config.user, config.working_dir, config.labels) == ("12", "/x/y", {"l": "12"})
    assert state.history_text == "LABEL l=12"


def test_shell_applies_only_to_later_commands() -> None:
    config = done('CMD a $b\nSHELL ["sh", "-ec"]\nENTRYPOINT c').config
    assert (config.cmd, config.entrypoint) == (("/bin/sh", "-c", "a $b"), ("sh", "-ec", "c"))


def test_entrypoint_resets_cmd_of_base_image() -> None:
    below = ContainerConfig(cmd=("old",))
    assert done('ENTRYPOINT ["a"]', below).config.cmd is None
    assert done('CMD ["new"]\nENTRYPOINT ["a"]', below).config.cmd == ("new",)
    assert done("ENTRYPOINT []", ContainerConfig(entrypoint=("a",))).config.entrypoint is None


def test_expose_and_volume_accumulate_entries() -> None:
    config = done('ENV p="80 90-91/UDP"\nEXPOSE $p 7\nVOLUME /a /b\nVOLUME ["/c"]').config
    assert sorted(config.exposed_ports) == ["7/tcp", "80/tcp", "90/udp", "91/udp"]
    assert sorted(config.volumes or {}) == ["/a", "/b", "/c"]


def test_healthcheck_flags_are_parsed() -> None:
    config = done("HEALTHCHECK --interval=1m30s --start-interval=5s --retries=2 CMD a").config
    assert config.healthcheck == HealthConfig(
        test=("CMD-SHELL", "a"), interval=90 * 10**9, start_interval=5 * 10**9, retries=2
    )


def test_maintainer_stopsignal_onbuild_and_arg_are_recorded() -> None:
    state = done("MAINTAINER me\nSTOPSIGNAL SIGINT\nONBUILD RUN $x\nARG y=1")
    assert (state.author, state.config.stop_signal) == ("me", "SIGINT")
    assert (state.config.on_build, state.history_text) == (("RUN $x",), "ARG y=1")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("EXPOSE 80/xyz", "Invalid containerPort: 80/xyz"),
        ("EXPOSE 70000", "Invalid containerPort"),
        ("STOPSIGNAL FOO", "invalid signal: FOO"),
        ("VOLUME $none", "VOLUME specified can not be an empty string"),
        ("WORKDIR $none", "WORKDIR names no directory"),
        ("HEALTHCHECK --interval=soon CMD a", "invalid duration"),
        ("HEALTHCHECK --interval=1us CMD a", "cannot be less than 1ms"),
        ("HEALTHCHECK --interval=99999999999999h CMD a", "at most 292 years"),
        (f"HEALTHCHECK --interval={'9' * 400}h CMD a", "at most 292 years"),
        ("HEALTHCHECK --retries=-1 CMD a", "--retries must be"),
    ],
)
def test_invalid_instruction_value_is_rejected(text: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        done(text)
