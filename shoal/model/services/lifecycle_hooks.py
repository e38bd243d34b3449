"""Commands that run in a task's container after its start and before its stop. Pure.

They are the labels `shoal.run.post-start` and `shoal.run.pre-stop`, as JSON in the form of
Compose's `post_start` and `pre_stop`. `agent.engine.tasks.lifecycle_hooks` runs them.
"""

from typing import Annotated

import msgspec

from shoal.model.errors import InvalidArgument

POST_START = "post-start"
PRE_STOP = "pre-stop"


class Hook(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True
):
    """One hook command. Unset fields default to those of the container's main process."""

    command: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
    user: str = ""
    privileged: bool = False
    working_dir: str = ""
    environment: tuple[str, ...] = ()


def parse_hooks(text: str) -> tuple[Hook, ...]:
    """Parse the value of a label; raises `InvalidArgument`."""
    try:
        hooks = msgspec.json.decode(text, type=tuple[Hook, ...])
    except msgspec.DecodeError as error:
        raise InvalidArgument(
            f'{error}: give JSON such as [{{"command": ["touch", "/ready"], "user": "root"}}]'
        ) from error
    for hook in hooks:
        if "\0" in "".join((*hook.command, *hook.environment, hook.user, hook.working_dir)):
            raise InvalidArgument("a hook must not contain a NUL character")
        if hook.working_dir and not hook.working_dir.startswith("/"):
            raise InvalidArgument(f"working_dir {hook.working_dir!r} must be an absolute path")
    return hooks
