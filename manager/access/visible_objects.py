"""What a user who is limited to apps sees of the cluster at one moment. Pure."""

import re
from collections.abc import Collection, Mapping

from manager.access.ownership import (
    known_apps,
    labelled_objects,
    name_of,
    owner_of,
    services_of,
)
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.defaults import secret_and_config_ids
from shoal.model.git.grants import GitGrants
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from shoal.model.objects import Network
from shoal.model.task_labels import SERVICE_ID_LABEL
from shoal.model.volumes.local_volumes import volume_mounts

HIDDEN = "(hidden)"
_NAME = re.compile(r"(\b(?:app|service|network|secret|config|volume)s? )?(\w(?:[\w.-]*\w)?)")


class VisibleObjects:
    """A snapshot, which threads may read.

    Attributes:
        ids: the apps' services, networks, secrets and configs, and those that they use.
    """

    def __init__(self, view: View, apps: Collection[str]) -> None:
        self.revision = view.revision
        self.apps = apps
        services, objects = services_of(view, apps), labelled_objects(view)
        templates = [service.spec.task_template for service in services]
        self.ids: set[str] = {stored.id for stored in objects if owner_of(stored) in apps}
        self.ids.update(network.target for task in templates for network in task.networks)
        self.ids.update(key for task in templates for key in secret_and_config_ids(task))
        self._hidden_apps = known_apps(view) - set(apps)
        hidden, shown = set[str](), {PROXY_SERVICE, *(short_name(s.spec) for s in services)}
        for stored in objects:
            is_built_in = isinstance(stored, Network) and stored.spec.ingress
            names = shown if stored.id in self.ids or is_built_in else hidden
            names.update((stored.id, name_of(stored)))
        for service in view.services():
            names = shown if service.id in self.ids else hidden
            names.update(mount.source for mount in volume_mounts(service.spec))
        for app in apps:
            shown.update(grants.volumes if (grants := view.keyed(GitGrants, app)) else ())
        self._hidden = hidden - shown - {"host", "bridge"}

    def has_container(self, labels: Mapping[str, str] | None) -> bool:
        """Whether a container is a task of the apps. Nodes set this label last."""
        return (labels or {}).get(SERVICE_ID_LABEL) in self.ids

    def redacted(self, message: str) -> str:
        """Return a message without the names of other apps and of their objects."""
        return _NAME.sub(self._redacted_name, message)

    def _redacted_name(self, match: re.Match[str]) -> str:
        kind, name = match[1] or "", match[2]
        if kind.startswith("app"):
            return kind + HIDDEN if name in self._hidden_apps else match[0]
        is_hidden = name in self._hidden or name.partition(".")[0] in self._hidden
        # A name such as `proxy` is also a word.
        return kind + HIDDEN if is_hidden and (kind or not name.isalpha()) else match[0]
