"""Build arguments: ARG declarations and their `--build-arg` values.

An ARG is valid from its line to the end of its stage. An ARG before the first FROM is global:
its value is the default for stages that declare the same name without one. No I/O, but not
stateless: it records which arguments were declared.

BuildKit clients also get automatic global arguments, such as TARGETARCH, and if an ARG and an
ENV share a name, the later one wins. For classic clients, ENV always wins.
"""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from shoal.model.dockerfile.config_instructions import expand_variables
from shoal.model.dockerfile.expansion_limit import Expander
from shoal.model.dockerfile.instructions import Instruction, Pair

PROXY_ARGS = frozenset(
    {
        *("HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"),
        *("http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"),
    }
)
"""Build arguments that need no ARG; without one, they are left out of the image history."""


class BuildArgs:
    """The build arguments of one stage, together with the global ones.

    Args:
        given_values: the values from `--build-arg`.
        automatic: BuildKit's automatic arguments; None for a classic client.

    Attributes:
        expander: shared by all stages of a build.
    """

    def __init__(
        self,
        given_values: Mapping[str, str | None],
        automatic: Mapping[str, str] | None = None,
    ) -> None:
        self.expander = Expander()
        self._given_values = given_values
        self._automatic = automatic
        self._global: dict[str, str | None] = {}
        self._declared: dict[str, str | None] = {}
        self._used: set[str] = set()

    def for_next_stage(self) -> BuildArgs:
        """Return the arguments for the next stage, which must declare them again."""
        next_stage = BuildArgs(self._given_values, self._automatic)
        next_stage._global, next_stage._used = self._global, self._used
        next_stage.expander = self.expander
        return next_stage

    def expand(
        self, instruction: Instruction, variables: Mapping[str, str], escape: str
    ) -> Instruction:
        """Return the instruction with its variables replaced.

        In a BuildKit ARG, each default can use the arguments before it, and a default that
        `--build-arg` overrides is not evaluated.
        """
        if self._automatic is None or instruction.name != "ARG":
            return expand_variables(instruction, variables, escape, self.expander)
        known, pairs = dict(variables), []
        for pair in instruction.pairs:
            default = pair.value
            if default is not None and self._given_values.get(pair.name) is None:
                default = self.expander.expand(default, known, escape)
            else:
                default = None
            known |= self._values({pair.name: default})
            pairs.append(Pair(pair.name, default))
        return replace(instruction, pairs=tuple(pairs))

    def apply(self, instruction: Instruction) -> None:
        """Record an ARG or ENV instruction; ignore others."""
        if instruction.name == "ARG":
            self.declare(instruction.pairs)
        elif instruction.name == "ENV":
            self.set_by_env(instruction.pairs)

    def declare(self, pairs: Iterable[Pair]) -> None:
        """Add the arguments of an ARG. Variables in their defaults must be expanded already."""
        for pair in pairs:
            self._declared[pair.name] = pair.value
            self._used.add(pair.name)

    def declare_global(self, pairs: Iterable[Pair]) -> None:
        """Add the arguments of an ARG before the first FROM."""
        declared = tuple(pairs)
        self.declare(declared)
        self._global |= {pair.name: pair.value for pair in declared}

    def variables(self, image_variables: Mapping[str, str]) -> dict[str, str]:
        """Return the variables for instructions: the arguments and the image's environment."""
        if self._automatic is None:
            return {**self.values(), **image_variables}
        declared = {n: value for n, value in self.values().items() if n in self._declared}
        return {**self.values(), **image_variables, **declared}

    def set_by_env(self, pairs: Iterable[Pair]) -> None:
        """Record an ENV, which overrides arguments of the same names."""
        if self._automatic is not None:
            for pair in pairs:
                self._declared.pop(pair.name, None)

    def global_values(self) -> dict[str, str]:
        """Return the variables available to FROM and to ARGs before the first FROM."""
        return self._values({**dict.fromkeys(self._automatic or ()), **self._global})

    def values(self) -> dict[str, str]:
        """Return the variables for instructions and for the environment of RUN commands."""
        return self._values(self._declared)

    def environment(self, image_env: Iterable[str]) -> tuple[str, ...]:
        """Return the arguments as `name=value`, except those that ENV overrides."""
        names_in_image = {entry.partition("=")[0] for entry in image_env}
        if self._automatic is not None:
            names_in_image -= self._declared.keys()
        arguments = sorted(self.values().items())
        return tuple(
            f"{name}={value}" for name, value in arguments if name not in names_in_image
        )

    def for_history(self, environment: Iterable[str]) -> tuple[str, ...]:
        """Return the entries that the image history records and the build cache compares.

        Proxy settings that no ARG declares are left out.
        """
        return tuple(
            entry
            for entry in environment
            if (name := entry.partition("=")[0]) in self._declared or name not in PROXY_ARGS
        )

    def unused(self) -> list[str]:
        """Return the `--build-arg` names that no ARG declares."""
        return sorted(set(self._given_values) - self._used - PROXY_ARGS)

    def _values(self, defaults: Mapping[str, str | None]) -> dict[str, str]:
        found = {}
        for name in (*defaults, *PROXY_ARGS):
            value = self._given_values.get(name)
            if value is None:
                value = defaults.get(name)
            if value is None:
                value = self._global.get(name)
            if value is None and self._automatic is not None:
                value = self._automatic.get(name)
            if value is not None:
                found[name] = value
        return found


def platform_arguments(prefix: str, platform: str) -> dict[str, str]:
    """Return the automatic arguments for a platform; the prefix is `BUILD` or `TARGET`.

    >>> platform_arguments("TARGET", "linux/arm/v7")["TARGETVARIANT"]
    'v7'
    """
    system, architecture, variant = (*platform.split("/"), "", "")[:3]
    return {
        f"{prefix}PLATFORM": platform,
        f"{prefix}OS": system,
        f"{prefix}OSVERSION": "",
        f"{prefix}ARCH": architecture,
        f"{prefix}VARIANT": variant,
    }
