"""Keeps a rollback from reviving values that an old version has written out, and lists them."""

from collections.abc import Iterable, Iterator

from manager.apps.history.service_source import ServiceSource
from manager.apps.history.settings import current_secrets
from manager.apps.render.refresh import Refreshed, Refresher
from manager.apps.services.spec_entries import (
    container_of,
    environment_of,
    secret_ids,
    with_entries,
)
from manager.state.view import View
from shoal.model.apps.settings import secret_name
from shoal.model.apps.versions import app_of, short_name
from shoal.model.errors import InvalidArgument
from shoal.model.ids import SecretID
from shoal.model.spec.service import ServiceSpec


def revived_secret_notices(
    view: View, specs: Iterable[tuple[ServiceSpec, ServiceSpec]]
) -> Iterator[str]:
    """Name the secrets that go back to an earlier content, such as that of a project's file.

    `specs` has each service as its version stores it, and as the rollback writes it.
    """
    users: dict[str, list[str]] = {}
    for stored, restored in specs:
        service = view.service_named(stored.name)
        running = secret_ids(service.spec) if service else {}
        for name, identity in secret_ids(stored).items() & secret_ids(restored).items():
            secret = view.secret(SecretID(identity))
            if secret is not None and secret.replaced and running.get(name) != identity:
                key = name.removeprefix(f"{app_of(stored.labels)}_")
                users.setdefault(key, []).append(short_name(stored))
    for key, services in sorted(users.items()):
        yield (
            f"secret {key} goes back to an earlier value in {', '.join(sorted(services))}. If"
            " that value was revoked, deploy the current one again, or store it with `shoal"
            " secret set`, whose values a rollback keeps"
        )


class KeptSettings:
    """Collects how the current settings differ from those of the version to restore."""

    def __init__(self, view: View, refresher: Refresher, version: str) -> None:
        """`version` is its name in messages."""
        self._view = view
        self._running = refresher.of_running()
        self._refresher = refresher
        self._settings = refresher.settings.stored
        self._version = version
        self._differences: set[tuple[str, str]] = set()
        self._unreached: list[str] = []

    def applied_to(self, spec: ServiceSpec, old: ServiceSource, new: Refreshed) -> ServiceSpec:
        """Return `new.spec`, in which no entry has a value that a setting has replaced."""
        self._check_secrets_exist(new.spec)
        uses, running = self._refresher.finder.of(old, spec), self._running.get(spec.name)
        names = self._refresher.changed_names(old, new.source, uses)
        own, wanted = old.applied.named_values, new.source.applied.named_values
        names |= {name for name in {*own, *wanted} if own.get(name) != wanted.get(name)}
        tied = self._tied_entries(spec, running)
        entries = environment_of(new.spec)
        current = environment_of(running.spec) if running is not None else {}
        replaced = {
            key: current.get(key)
            for key, variables in tied.items()
            if not variables <= uses.environment.get(key, frozenset()) and key not in wanted
            if key in entries and entries[key] != current.get(key)
        }
        names.update(*(tied[key] for key in replaced))
        if running is not None:
            others = self._refresher.finder.of(running.source, running.spec).other
            self._unreached += [
                f"{self._version} of service {short_name(spec)} does not use"
                f" ${{{name}}}, and so runs with what its own Compose file says"
                for name in sorted(others & self._settings.values.keys() - uses.names)
            ]
        self._differences |= {("variable", name) for name in names}
        self._differences |= {("secret", key) for key in self._other_secrets(spec, new.spec)}
        return with_entries(new.spec, replaced)

    def _check_secrets_exist(self, spec: ServiceSpec) -> None:
        """Refuse a spec that needs a removed secret, whose old content is still stored."""
        app = app_of(spec.labels)
        used = {reference.secret_name for reference in container_of(spec).secrets}
        missing = used - current_secrets(self._view, app).keys()
        for key, entry in self._refresher.settings.of_service(spec.name).secrets.items():
            if entry.is_removed and secret_name(app, key) in missing:
                raise InvalidArgument(
                    f"service {short_name(spec)} of {self._version} needs the secret {key},"
                    f" which was removed: set it again with `shoal secret set {key} --app"
                    f" {app}`"
                )

    def _tied_entries(
        self, spec: ServiceSpec, running: Refreshed | None
    ) -> dict[str, frozenset[str]]:
        """Return the environment's entries that settings decide now, with those settings."""
        variables = self._refresher.settings.of_service(spec.name).variables
        tied = {
            name: frozenset({name})
            for name, entry in variables.items()
            if short_name(spec) in entry.former_services
        }
        if running is not None:
            uses = self._refresher.finder.of(running.source, running.spec)
            for key, names in uses.environment.items():
                if stored := frozenset(names & variables.keys()):
                    tied[key] = stored
        return tied

    def _other_secrets(self, old: ServiceSpec, new: ServiceSpec) -> Iterator[str]:
        app = app_of(old.labels)
        before, after = secret_ids(old), secret_ids(new)
        for key in self._settings.secrets:
            if before.get(secret_name(app, key)) != after.get(secret_name(app, key)):
                yield key

    def notices(self) -> Iterator[str]:
        entries = {"variable": self._settings.variables, "secret": self._settings.secrets}
        words = [
            f"{kind} {name}" + (" (removed)" if entry is None or entry.is_removed else "")
            for kind, name in sorted(
                self._differences, key=lambda one: (one[0] != "variable", one)
            )
            for entry in (entries[kind].get(name),)
        ]
        if words:
            yield (
                "a rollback keeps the current variables and secrets. These differ from"
                f" {self._version}: {', '.join(words)}"
            )
        yield from self._unreached
