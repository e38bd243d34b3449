"""Names the variables that change what `docker compose up` does, and that a deploy ignores."""

from collections.abc import Iterator, Mapping

from shoal.model.formats.numbers import parse_integer

_ON = ("1", "t", "true", "y")


def ignored_variables(variables: Mapping[str, str], *, removes_orphans: bool) -> Iterator[str]:
    """Yield a warning for each of them that the shell or `.env` turns on."""

    def is_on(name: str) -> bool:
        return variables.get(name, "").strip().lower() in _ON

    if is_on("COMPOSE_REMOVE_ORPHANS") and not removes_orphans:
        yield (
            "COMPOSE_REMOVE_ORPHANS is ignored: to remove the services that are no longer in"
            " the project, deploy with --remove-orphans"
        )
    if is_on("COMPOSE_COMPATIBILITY"):
        yield (
            "COMPOSE_COMPATIBILITY is ignored: containers and built images get no names with"
            " underscores. Connect to a service by its name, and name a build with `image`"
        )
    if parse_integer(variables.get("COMPOSE_PARALLEL_LIMIT", "")):
        yield (
            "COMPOSE_PARALLEL_LIMIT is ignored: images are built one at a time, and services"
            " start together. To order them, use `depends_on`"
        )
