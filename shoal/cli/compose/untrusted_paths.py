"""Keeps a variable that a deployer has stored from choosing files on another user's machine."""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from typing_extensions import override

from shoal.model.compose.interpolation import Interpolator, referenced_names
from shoal.model.compose.key_paths import KeyPath, WrongValue

_LOCAL_PATH = re.compile(
    r"include|(secrets|configs)/[^/]+/(file|environment)|volumes/[^/]+/driver_opts/device"
    r"|services/[^/]+/(develop|env_file|extends|label_file|security_opt|volumes"
    r"|build(/(context|dockerfile|additional_contexts|ssh|cache_from|cache_to)|$))"
)
_OUTSIDE = re.compile(r"(?:^|[=,])\s*[/~]|\.\.")


class PathGuard(Interpolator):
    """Refuses a local path that an `untrusted` variable leads out of its directory."""

    def __init__(
        self, untrusted: Iterable[str], templates: Mapping[str, str], earlier: Interpolator
    ) -> None:
        """`templates` are the entries of `.env`, which `earlier` has interpolated."""
        super().__init__()
        self.unset = earlier.unset
        self.untrusted = set(untrusted)
        for name, template in templates.items():
            if referenced_names(template) & self.untrusted:
                self.untrusted.add(name)

    @override
    def tree(self, value: Any, variables: Mapping[str, str], path: KeyPath = ()) -> Any:
        result = super().tree(value, variables, path)
        names = referenced_names(value) & self.untrusted if isinstance(value, str) else ()
        if names and _LOCAL_PATH.match("/".join(map(str, path))):
            harmless = Interpolator(strict=False).text(
                value, {**variables, **dict.fromkeys(names, "x")}
            )
            is_lookup = path[-1] == "environment"
            if is_lookup or len(_OUTSIDE.findall(result)) > len(_OUTSIDE.findall(harmless)):
                raise WrongValue(
                    path,
                    f"a deployer has stored {min(names)}, so it may only name files inside the"
                    " project: set it as an admin, or write the path itself",
                )
        return result
