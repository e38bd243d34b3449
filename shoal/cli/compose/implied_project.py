"""The project of a directory without a compose file: a Dockerfile, or a static site."""

import re
from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from shoal.cli.compose.discovery import Discovered
from shoal.cli.compose.project import Project
from shoal.common.compose.defaults import used_resources, with_defaults
from shoal.model.compose import short_syntax
from shoal.model.errors import NotFound

SERVICE = "web"
_DOCKERFILES = ("Dockerfile", "dockerfile", "Containerfile")
_STATIC_IMAGE = "caddy:2-alpine"
# The image exposes four ports and EXPOSE cannot be undone, so only its files are copied.
_STATIC_DOCKERFILE = """\
ARG SERVER
FROM $SERVER AS server
FROM scratch
COPY --from=server / /
COPY . /site
EXPOSE 8080
CMD ["caddy", "file-server", "--root", "/site", "--listen", ":8080", "--access-log"]
"""
FALLBACK_IMAGE = "busybox"
# Its server would execute files in cgi-bin, knows few media types, and ignores SIGTERM as PID
# 1.
_FALLBACK_DOCKERFILE = f"""\
FROM {FALLBACK_IMAGE}
COPY <<END /etc/httpd.conf
.json:application/json
.mjs:text/javascript
.pdf:application/pdf
.svg:image/svg+xml
.wasm:application/wasm
.webp:image/webp
.xml:application/xml
END
COPY --exclude=cgi-bin . /site
EXPOSE 8080
STOPSIGNAL SIGKILL
CMD ["httpd", "-f", "-vv", "-p", "8080", "-h", "/site"]
"""
_PRIVATE_NAMES = (
    *("*.env", "*.pem", "*.key", "*.p12", "*.pfx", "*.tfstate*", "*.tfvars", "*~", "*.bak"),
    *("id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", "*compose*.yml", "*compose*.yaml"),
)


def implies_project(directory: Path) -> bool:
    """Whether a directory can be deployed without a compose file."""
    return any((directory / name).is_file() for name in (*_DOCKERFILES, "index.html"))


def implied_project(found: Discovered) -> Project:
    """Return a project of one service. Its ports are only known once its image is built.

    Raises:
        NotFound: the directory has nothing to deploy.
    """
    directory = found.directory
    build: dict[str, object] = {"context": str(directory)}
    private: tuple[str, ...] = ()
    warnings = []
    if dockerfiles := [name for name in _DOCKERFILES if (directory / name).is_file()]:
        build["dockerfile"] = dockerfiles[0]
    elif (directory / "index.html").is_file():
        image = found.variables.get("SHOAL_STATIC_IMAGE") or _STATIC_IMAGE
        build |= {"dockerfile_inline": _STATIC_DOCKERFILE, "args": {"SERVER": image}}
        private = (
            "**/.*",
            "!.well-known",
            ".well-known/**/.*",
            *map(_anywhere, _PRIVATE_NAMES),
        )
        if (directory / "package.json").exists():
            warnings.append(
                "the files are served as they are: if package.json builds the site, deploy the"
                " directory with the result"
            )
    else:
        raise NotFound(
            f"nothing to deploy in {directory}: it needs a compose.yaml, a Dockerfile or an"
            " index.html; or name a compose file with -f"
        )
    document = {"name": found.name, "services": {SERVICE: with_defaults({"build": build})}}
    return Project(
        name=found.name,
        directory=directory,
        document={**document, "networks": used_resources(document, "networks")},
        warnings=tuple(warnings),
        environment=found.variables,
        private_files=private,
        is_implied=True,
    )


def is_static_site(project: Project) -> bool:
    return project.is_implied and "dockerfile_inline" in project.services[SERVICE]["build"]


def with_fallback_server(project: Project, failed_step: str) -> Project | None:
    """Switch a static site to the fallback server if the default image failed."""
    service = project.services[SERVICE] if project.is_implied else {"build": {}}
    if (
        service["build"].get("args") != {"SERVER": _STATIC_IMAGE}
        or _STATIC_IMAGE not in failed_step
    ):
        return None
    build = service["build"] | {"dockerfile_inline": _FALLBACK_DOCKERFILE, "args": {}}
    services = {SERVICE: service | {"build": build}}
    return replace(project, document=project.document | {"services": services})


def with_published_ports(project: Project, exposed: Iterable[str]) -> Project:
    """Publish each exposed port, such as `80/tcp`, on the same port number."""
    ports = short_syntax.ports([f"{port.partition('/')[0]}:{port}" for port in sorted(exposed)])
    services = {SERVICE: project.services[SERVICE] | {"ports": ports}}
    return replace(project, document=project.document | {"services": services})


def _anywhere(name: str) -> str:
    """Return the pattern for a name in any directory and any letter case."""
    return "**/" + re.sub("[a-z]", lambda letter: f"[{letter[0]}{letter[0].upper()}]", name)
