"""`--change` of `docker commit` and `docker import`: instructions without a build. Pure."""

from collections.abc import Sequence

from shoal.model.container import ContainerConfig
from shoal.model.dockerfile import lines
from shoal.model.dockerfile.config_instructions import (
    StageState,
    apply_instruction,
    expand_variables,
    variables_of,
)
from shoal.model.dockerfile.expansion_limit import Expander
from shoal.model.dockerfile.instructions import parse
from shoal.model.errors import InvalidArgument

_ALLOWED_NAMES = """
CMD ENTRYPOINT ENV EXPOSE HEALTHCHECK LABEL ONBUILD STOPSIGNAL USER VOLUME WORKDIR
"""
_ALLOWED = frozenset(_ALLOWED_NAMES.split())


def apply_changes(config: ContainerConfig, changes: Sequence[str]) -> ContainerConfig:
    """Apply the changes in order; InvalidArgument for a forbidden or malformed instruction."""
    if not any(change.strip() for change in changes):
        return config
    source = lines.read_lines("\n".join(changes))
    for line in source.lines:
        if line.name.upper() not in _ALLOWED:
            raise InvalidArgument(f"{line.name} is not a valid change command", field="changes")
    state, expander = StageState(config=config), Expander()
    for line in source.lines:
        instruction = parse(line, source.escape)
        variables = variables_of(state.config)
        state = apply_instruction(
            state, expand_variables(instruction, variables, source.escape, expander)
        )
    return state.config
