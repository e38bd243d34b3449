"""What a Compose document becomes: the specs of an app's objects, and their order."""

from collections.abc import Mapping
from enum import StrEnum

import msgspec

from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec


class Condition(StrEnum):
    """What a service waits for in another one."""

    STARTED = "service_started"
    HEALTHY = "service_healthy"
    COMPLETED = "service_completed_successfully"


class Dependency(msgspec.Struct, frozen=True, kw_only=True):
    """A service that another one waits for.

    Attributes:
        service: its key in `AppSpec.services`.
        restart: the waiting service restarts when a deploy has replaced this one's tasks.
        required: if false, its failure is only a warning.
    """

    service: str
    condition: Condition = Condition.STARTED
    restart: bool = False
    required: bool = True


class ProjectBind(msgspec.Struct, frozen=True, kw_only=True):
    """A bind mount of the project's folder.

    Attributes:
        path: `.`, `./data` or `../shared`.
        config: the config that it has become. Without one, the spec has no mount for it yet.
    """

    path: str
    target: str
    read_only: bool = False
    must_exist: bool = False
    config: str = ""


class AppService(msgspec.Struct, frozen=True, kw_only=True):
    """A service of an app.

    Attributes:
        spec: as a client sends it, except that secrets and configs have no ids yet.
        pull_policy: `always` asks the registry what the tag means now, `missing` only if the
            cluster lacks the image, `never` not at all. Empty if the document does not say.
        required_paths: the host paths that must not be created (`create_host_path: false`).
    """

    spec: ServiceSpec
    depends_on: tuple[Dependency, ...] = ()
    pull_policy: str = ""
    required_paths: frozenset[str] = frozenset()
    binds: tuple[ProjectBind, ...] = ()


class AppSpec(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that a deploy creates or updates. What else its services name is external.

    Attributes:
        services: by their names in the document; each comes after those that it depends on.
        volume_keys: the keys of the top-level volumes, by their names in the cluster.
        notices: sentences for the user on what works otherwise than under Compose.
    """

    name: str
    services: Mapping[str, AppService]
    networks: tuple[NetworkSpec, ...] = ()
    secrets: tuple[PayloadSpec, ...] = ()
    configs: tuple[PayloadSpec, ...] = ()
    external_volumes: frozenset[str] = frozenset()
    volume_keys: Mapping[str, str] = msgspec.field(default_factory=dict)
    notices: tuple[str, ...] = ()
