"""Tells from an image and a container spec which database server would run, and where. Pure."""

import posixpath
import re
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum

from msgspec import Struct

from shoal.model.formats.image_reference import without_digest
from shoal.model.formats.paths import is_within
from shoal.model.programs.catalogue import program_named
from shoal.model.programs.image_launch import ImageLaunch
from shoal.model.spec.task import ContainerSpec

HOME = "/var/lib/postgresql"
OLD_PGDATA = f"{HOME}/data"
"""Of the official images up to 17."""
ALPINE = "Alpine"
TAG_SUFFIXES = {
    ALPINE: "alpine",
    "Debian 9": "stretch",
    "Debian 10": "buster",
    "Debian 11": "bullseye",
    "Debian 12": "bookworm",
    "Debian 13": "trixie",
    "Debian 14": "forky",
}
"""How the tags of PostgreSQL's official images name their bases."""
AUTO_UPGRADE = "MARIADB_AUTO_UPGRADE"
_ENTRYPOINTS = (
    "/usr/local/bin/docker-entrypoint.sh",
    "/docker-entrypoint.sh",
    "/usr/local/bin/immich-docker-entrypoint.sh",
    "/opt/bitnami/scripts/postgresql/entrypoint.sh",
)
_SETTINGS = ("PGDATA", "PATH", "POSTGRESQL_DATA_DIR", "POSTGRESQL_VOLUME_DIR")


class Product(StrEnum):
    """A database whose files depend on its version."""

    POSTGRES = "PostgreSQL"
    MARIADB = "MariaDB"
    MYSQL = "MySQL"
    MONGODB = "MongoDB"


_SIGNS = {
    product: versions for product in Product if (versions := program_named(product).versions)
}
_CLIENTS = re.compile("|".join((*(s.clients for s in _SIGNS.values()), "sleep|tail|true")))


class Server(Struct, frozen=True, kw_only=True):
    """A database server that a container may run.

    Attributes:
        version: for PostgreSQL, only the major version. Empty if it is unknown.
        directory: its data directory in the container.
        volumes: the paths of its image's `VOLUME`.
        is_started: its command is the server's. Otherwise it is a script, or a client.
        doubt: why it may do something else than open `directory` with `version`.
        is_chosen: the service sets the directory.
        may_redirect: the directory may only hold settings, which name another one.
        upgrades: the image converts the files of earlier versions.
        system: the distribution whose C library sorts PostgreSQL's text; empty if unknown.
        is_read: the image's configuration was read. Otherwise only its name and tag count.
    """

    product: Product
    version: str
    directory: str
    volumes: tuple[str, ...] = ()
    is_started: bool = True
    doubt: str = ""
    is_chosen: bool = False
    may_redirect: bool = False
    upgrades: bool = False
    system: str = ""
    is_read: bool = True

    @property
    def series(self) -> str:
        """The version without its patch level."""
        return ".".join(self.version.split(".")[:2])

    def is_older_than(self, version: str) -> bool:
        """Compare as many numbers as both have: `8` may be any `8.4`."""
        pairs = zip(_numbers(self.version), _numbers(version), strict=False)
        return next((own < other for own, other in pairs if own != other), False)


def launch_settings(container: ContainerSpec) -> tuple[object, ...]:
    """Return what decides a container's server, apart from its mounts."""
    env = _variables(container.env)
    return container.image, container.command, container.args, *map(env.get, _SETTINGS)


def may_be_postgres(container: ContainerSpec) -> bool:
    """Whether a spec alone gives a reason to read its image's configuration."""
    return (
        _product_named(_name_and_tag(container.image)[0]) is Product.POSTGRES
        or "PGDATA" in _variables(container.env)
        or any(re.search("postgres|pgdata", mount.target) for mount in container.mounts)
    )


def server_of(container: ContainerSpec, image: ImageLaunch | None) -> Server | None:
    """Return the server; None for a client or another program. `image` is None if unread."""
    launch = image or ImageLaunch()
    own, env = _variables(container.env), _variables(launch.env)
    name, tag = _name_and_tag(container.image)
    product, version = _declared(env, own.get("PATH", ""))
    doubt = "" if version else "only the tag tells the image's version"
    if (product := product or _product_named(name)) is None:
        return None
    entrypoint = container.command or launch.entrypoint
    args = container.args or (() if container.command else launch.cmd)
    words = [word for word in (*entrypoint, *args) if word]
    has_entrypoint = bool(words) and _is_known_entrypoint(words[0], container)
    if has_entrypoint:
        del words[0]
    if any(_CLIENTS.fullmatch(posixpath.basename(word)) for word in words[:1]):
        return None
    servers = "|".join(program_named(product).servers)
    starts = re.compile(rf"{servers}|-.*|/opt/bitnami/scripts/\w+/run\.sh")
    if not (words and starts.fullmatch(words[0])):
        doubt = doubt or "its own entrypoint or command may convert the files"
    is_started = not container.command and all(map(starts.fullmatch, args[:1]))
    version = version or _version_in_tag(name, tag)
    directory, default, given = _SIGNS[product].directory, "", ""
    if product is Product.POSTGRES:
        version = ".".join(version.split(".")[: 2 if version[:2] in ("8.", "9.") else 1])
        default, pgdata = _pgdata(env), _pgdata(env | own)
        given = _option(words, "-D") if _option(words, "-D") != pgdata else ""
        directory = _option(words, "(?:--|-c)?data[_-]directory=") or given or pgdata
        if not directory.startswith("/"):
            directory, doubt = OLD_PGDATA, doubt or "its data directory is not known"
    upgrades = "PGTARGET" in env or "pgautoupgrade" in container.image
    if product is Product.MARIADB and has_entrypoint:
        upgrades = (env | own).get(AUTO_UPGRADE, "") not in ("", "0")
    return Server(
        product=product,
        version=version,
        directory=clean_path(directory),
        volumes=tuple(map(clean_path, launch.volumes)),
        is_started=is_started or any(map(starts.fullmatch, words[:1])),
        doubt=doubt,
        is_chosen=directory != default,
        may_redirect=directory == given,
        upgrades=upgrades,
        system=_system(env) if image else _system_in_tag(tag),
        is_read=image is not None,
    )


def clean_path(path: str) -> str:
    return posixpath.normpath("/" + path.lstrip("/"))


def _variables(entries: Iterable[str]) -> dict[str, str]:
    return {name: value for name, has, value in (e.partition("=") for e in entries) if has}


def _name_and_tag(image: str) -> tuple[str, str]:
    name, _, tag = without_digest(image).rpartition("/")[2].partition(":")
    return name, tag


def _product_named(name: str) -> Product | None:
    return next((p for p, signs in _SIGNS.items() if name in signs.images), None)


def _declared(env: Mapping[str, str], own_path: str) -> tuple[Product | None, str]:
    """Return the product and version in an image's variables.

    An image may have several versions of PostgreSQL, of which the service's `PATH` chooses one.
    """
    if product := _product_named(env.get("BITNAMI_APP_NAME", "")):
        return product, _version(env.get("APP_VERSION") or env.get("BITNAMI_IMAGE_VERSION", ""))
    path = own_path if "PG_MAJOR" in env else own_path or env.get("PATH", "")
    if "PGDATA" in env and (found := re.search(r"/usr/lib/postgresql/([\d.]+)/bin", path)):
        return Product.POSTGRES, _version(found[1])
    for product, signs in _SIGNS.items():
        for variable in signs.variables:
            if version := _version(env.get(variable, "")):
                return product, version
    return None, ""


def _system(env: Mapping[str, str]) -> str:
    """Return the base of an official PostgreSQL image, or of one that is built on it.

    Debian 12's packages are `pgdg120` or `pgdg12`. Only Alpine's images compile the source.
    """
    if found := re.search(r"pgdg([89]|\d\d)0?\+", env.get("PG_VERSION", "")):
        return f"Debian {found[1]}"
    return ALPINE if "PG_SHA256" in env else ""


def _system_in_tag(tag: str) -> str:
    return next((system for system, suffix in TAG_SUFFIXES.items() if suffix in tag), "")


def _version(text: str) -> str:
    """Return the numbers that a version begins with, after the epoch of a Debian package."""
    found = re.match(r"(?:\d:)?(\d{1,3}(?:\.\d{1,3}){0,2})(?!\d)", text, re.ASCII)
    return found[1] if found else ""


def _version_in_tag(name: str, tag: str) -> str:
    """The tags of some extensions begin with their own version, as in `2.17.0-pg16`."""
    if found := re.search(r"\bpg(\d.*)", tag):
        return _version(found[1])
    return "" if name.startswith(("pgvector", "timescaledb")) else _version(tag)


def _numbers(version: str) -> list[int]:
    return [int(number) for number in version.split(".") if number]


def _is_known_entrypoint(program: str, container: ContainerSpec) -> bool:
    """Whether it is an image's usual script, and the service does not mount another over it."""
    path = posixpath.join("/usr/local/bin", program)
    covered = [mount.target for mount in container.mounts]
    covered += (config.file.name for config in container.configs if config.file)
    return path in _ENTRYPOINTS and not any(is_within(path, clean_path(at)) for at in covered)


def _pgdata(env: Mapping[str, str]) -> str:
    if "BITNAMI_APP_NAME" not in env:
        return env.get("PGDATA", "")
    volume = env.get("POSTGRESQL_VOLUME_DIR") or "/bitnami/postgresql"
    return env.get("POSTGRESQL_DATA_DIR") or f"{volume}/data"


def _option(words: Sequence[str], pattern: str) -> str:
    """Return an option's last value, which is the rest of its word, or the next word."""
    values = re.findall(rf"\0{pattern}\0?([^\0]*)", "\0".join(("", *words)))
    return str(values[-1]) if values else ""
