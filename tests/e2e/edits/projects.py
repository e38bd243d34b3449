"""The program that all services run, and the parts of which the edits are written."""

from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path
from typing import Any

from tests.e2e.cluster import Cluster

Service = dict[str, Any]

# The page names the service and its release, followed by the pages of the URLs in NEEDS. It has
# status 500 if one of them fails. The program ends at once on SIGTERM, and finishes no request.
_SERVE = r"""#!/bin/sh
trap 'exit 0' TERM
in_file=$(cat /run/secrets/release /etc/release 2>/dev/null)
export NEEDS=${NEEDS:-$(cat /run/secrets/needs 2>/dev/null)}
export PAGE="$NAME:${1:-${in_file:-$RELEASE}}"
mkdir -p /tmp/www/api /tmp/www/cgi-bin; cd /tmp/www; echo ok >health; cp /bin/known cgi-bin
if [ "$NEEDS" ]; then cp /bin/page cgi-bin/index.cgi; else echo $PAGE >index.html; fi
sleep ${START_SECONDS:-2} & wait
httpd -f -p ${PORT:-80} & wait
"""
_PAGE = r"""#!/bin/sh
for url in $NEEDS; do
    part=$(wget -qO- $url 2>&1) || { printf 'Status: 500 Error\r\n\r\n%s' "$PAGE $part"; exit; }
    PAGE="$PAGE $part"
done
printf 'Content-Type: text/plain\r\n\r\n%s' "$PAGE"
"""
# Lists the names in its query that resolve.
_KNOWN = r"""#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\nknown:'
for name in $(echo $QUERY_STRING | tr , ' '); do
    nslookup -type=a $name. 2>&1 | grep -q ^Name: && printf ' %s' $name
done
"""
_DOCKERFILE = """FROM busybox
COPY serve page known /bin/
CMD ["serve"]
ARG RELEASE
ENV RELEASE=$RELEASE
"""

# Each app has its own values of these variables, in its `.env`.
DOMAIN, PORT, OTHER_PORT = "${DOMAIN}", "${FIRST_PORT}", "${SECOND_PORT}"
SITE = f"https://{DOMAIN}/"
HEALTH_CHECK = {"test": "wget -qO /dev/null http://127.0.0.1:$${PORT:-80}/health"}


def build_program(cluster: Cluster, directory: Path) -> None:
    """Build `program:1` and `program:2`, and load them on every node."""
    files = {"serve": _SERVE, "page": _PAGE, "known": _KNOWN, "Dockerfile": _DOCKERFILE}
    for name, text in files.items():
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)
    cluster.load("busybox-latest")
    for release in "12":
        flags = (f"--build-arg=RELEASE={release}", f"--tag=program:{release}")
        cluster.docker("m1", "build", *flags, str(directory))
    archive = str(directory / "program.tar")
    cluster.docker("m1", "save", "-o", archive, "program:1", "program:2")
    for host in cluster.hosts.keys() - {"m1"}:
        cluster.docker(host, "load", "-i", archive)


def program(release: int = 1, needs: str = "", **keys: Any) -> Service:
    """Return a service without a health check, which listens after two seconds.

    Args:
        release: the tag of the image.
        needs: the `HOST[:PORT]` of each backend of its page, separated by spaces.
        keys: Compose keys.
    """
    environment = keys.pop("environment", {})
    if needs:
        environment = {
            "NEEDS": " ".join(f"http://{host}/" for host in needs.split())
        } | environment
    return {
        "image": f"program:{release}",
        "pull_policy": "never",
        "environment": environment,
        **keys,
    }


def frontend(
    release: int = 1, needs: str = "api", domain: str | list[str] = f"{DOMAIN}:80", **keys: Any
) -> Service:
    """Return a service with a domain. By default, it depends on the backends of its page."""
    defaults = {"x-shoal-domain": domain, "depends_on": needs.split()}
    return program(release, needs, **defaults | keys)


def backend(release: int = 1, needs: str = "", **keys: Any) -> Service:
    """Return a service with a health check."""
    defaults = {"healthcheck": HEALTH_CHECK, "depends_on": needs.split()}
    return program(release, needs, **defaults | keys)


def database(release: int = 1, **keys: Any) -> Service:
    return backend(release, volumes=["data:/data"], **keys)


def sidecar(release: int = 1) -> Service:
    """Return a service that listens on port 9000 in the network namespace of `web`.

    It starts more slowly than `web`, so that chance does not decide which one listens first.
    """
    environment = {"PORT": "9000", "START_SECONDS": "4"}
    return program(release, network_mode="service:web", environment=environment)


def job(release: int = 1, command: str = "sleep 1") -> Service:
    return program(release, command=command, restart="no")


def worker() -> Service:
    """Return a service that listens on no port."""
    return program(command="sleep infinity", init=True)


class Project:
    """A Compose project, and what its visitors should get.

    Args:
        pages: the page of each URL; a text alone is the page of `SITE`.
        files: the project's other files.
        top: top-level keys. Networks and volumes are declared if a service uses them.
        services: the services, by name.
    """

    def __init__(
        self,
        pages: str | dict[str, str],
        *,
        files: dict[str, str] | None = None,
        top: dict[str, Any] | None = None,
        **services: Service,
    ) -> None:
        self.pages = {SITE: pages} if isinstance(pages, str) else pages
        self.files, self._top, self.services = files or {}, top or {}, services

    def aliases(self, name: str) -> dict[str, set[str]]:
        """Map each network of a service to the names that the file gives it there."""
        service = self.services[name]
        if "network_mode" in service:
            return {}
        networks = service.get("networks", ["default"])
        if isinstance(networks, list):
            networks = {network: {} for network in networks}
        return {key: {name, *value.get("aliases", ())} for key, value in networks.items()}

    def networks_of_site(self) -> set[str]:
        """Return the networks of the service that answers `SITE`."""
        return {
            network
            for name, service in self.services.items()
            if f"{DOMAIN}:" in str(service.get("x-shoal-domain"))
            for network in self.aliases(name)
        }

    def document(self, canary_keys: Service) -> dict[str, Any]:
        """Return the Compose file, with `canary_keys` in each service that has a domain."""
        services = {}
        for name, service in self.services.items():
            services[name] = service | {"environment": {"NAME": name} | service["environment"]}
            if "x-shoal-domain" in service:
                services[name] |= canary_keys
        mounts = [mount for keys in services.values() for mount in keys.get("volumes", ())]
        return {
            "services": services,
            "networks": {network: {} for name in services for network in self.aliases(name)},
            "volumes": {mount.split(":")[0]: {} for mount in mounts if mount[0] != "."},
            **self._top,
        }


class Outcome(Enum):
    """How the deploy of an edit ends, before it is rolled back."""

    DEPLOYED = auto()
    FAILED = auto()
    """The release is broken: the deploy exits with 1, and visitors keep the old pages."""
    HELD = auto()
    """A preview is held, and visitors keep the old pages."""
    PROMOTED = auto()
    """A preview is held, and then promoted."""


@dataclass(frozen=True)
class Edit:
    """One row of the table."""

    name: str
    before: Project
    after: Project
    gap: tuple[str, ...] = ()
    """The services that may have downtime, if it is announced."""
    remove_orphans: bool = field(default=False, kw_only=True)
    outcome: Outcome = field(default=Outcome.DEPLOYED, kw_only=True)
    default_canary: bool = field(default=False, kw_only=True)
    """Whether a canary runs for its default time. Otherwise it takes five seconds."""
