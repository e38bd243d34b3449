"""Gives service specs the current variables and secrets of their app.

Like an edit, it converts the files twice, with the spec's values and with the current ones, and
applies only the difference. So built images, binds and manual changes stay.
"""

from collections.abc import Sequence
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.compose.app_spec import references_of
from manager.apps.desired_state.app_state import AppState
from manager.apps.files.edits import Converted, edited_spec
from manager.apps.files.stored_project import read_project
from manager.apps.files.uses import Uses
from manager.apps.history.service_source import Applied, ServiceSource
from manager.apps.history.settings import SECRET, VARIABLE, SettingKey, current_secrets, present
from manager.apps.history.source_history import Sources
from manager.apps.networks.completion import with_networking
from manager.apps.services.service_specs import named
from manager.apps.services.spec_entries import (
    container_of,
    entry_for,
    environment_of,
    with_container,
    with_current_payloads,
    with_entries,
)
from manager.state.view import View
from shoal.common.masked_text import masking_errors
from shoal.model.apps.files.compose_files import NOT_KEPT
from shoal.model.apps.names import service_key
from shoal.model.apps.settings import secret_name, withheld_value
from shoal.model.apps.versions import short_name
from shoal.model.defaults import image_of
from shoal.model.errors import InvalidArgument
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ReferenceFile, SecretReference
from shoal.model.stack_labels import IMAGE_LABEL

_READABLE = 0o444


class Refreshed(Struct, frozen=True, kw_only=True):
    """A spec with the current settings, and the objects that change with it.

    Attributes:
        unset: the variables that it needs and that now have no value.
        substituted: the settings for which it has a secret that was never a stored value.
        unreplaced: those whose stored values it should not get, but has no substitute for.
        has_same_secrets: the given spec had the same secrets, as that of a rollback may.
    """

    spec: ServiceSpec
    source: ServiceSource
    networks: tuple[NetworkSpec, ...] = ()
    secrets: tuple[PayloadSpec, ...] = ()
    configs: tuple[PayloadSpec, ...] = ()
    unset: frozenset[str] = frozenset()
    substituted: frozenset[SettingKey] = frozenset()
    unreplaced: frozenset[SettingKey] = frozenset()
    has_same_secrets: bool = False


class Refresher:
    """Applies one app's settings. `running` has the sources of the running services."""

    def __init__(self, view: View, state: AppState, running: Sources) -> None:
        self.settings = state.settings
        self.finder = state.finder
        self._view = view
        self._app = app = state.history.app
        self._running = running
        self._secrets = current_secrets(view, app)
        self._readings: list[tuple[tuple[object, ...], tuple[Converted, set[str]]]] = []

    def wanted(
        self, source: ServiceSource, spec: ServiceSpec, *, is_old: bool = False
    ) -> ServiceSource:
        """Return a source with the service's settings. `is_old`: it is a rollback's."""
        settings, kept = self.settings.of_service(spec.name), self.settings.kept(spec.name)
        key, current = short_name(spec), settings.values
        names, secrets = self.finder.in_project(source)
        values: dict[str, str | None] = {}
        for name in names | source.project.variables.stored.keys():
            if name in current:
                values[name] = current[name]
            elif (own := kept.get(SettingKey(VARIABLE, name))) and source.is_stored(name):
                values[name] = own.value
            elif is_old and (source.is_stored(name) or name in settings.variables):
                values[name] = self._project_value(name)
            elif source.is_stored(name):
                values[name] = None
            elif name in source.applied.values:
                values[name] = source.applied.values[name]
        for name in self.settings.withheld.get(spec.name, frozenset()) & values.keys():
            if values[name] and (name in current or source.is_stored(name)):
                values[name] = withheld_value(name)
        variables, stored = present(settings.variables), present(settings.secrets)
        lacking = {
            k.name for k, one in kept.items() if k.kind == SECRET and one.entry.is_removed
        }
        files = {one.secret_name: one.file for one in container_of(spec).secrets}
        secrets -= {  # it keeps the project's own secret, which the files must replace later
            name
            for name in lacking
            for own in kept[SettingKey(SECRET, name)].mounted
            if own.file and own.file == files.get(secret_name(self._app, name))
        }
        applied = Applied(
            values=values,
            inherited=frozenset(
                name
                for name, value in values.items()
                if value is not None and name not in current
            ),
            secrets=secrets & (source.applied.secrets | (stored.keys() - lacking)),
            named_values={n: one.value for n, one in variables.items() if key in one.services},
            named_secrets=frozenset(n for n, one in stored.items() if key in one.services),
        )
        return replace(source, applied=applied)

    def _project_value(self, name: str) -> str | None:
        """Return the value that a deploy has taken from the project since it was unset."""
        sources = self._running.values()
        own = (source.value(name) for source in sources if not source.is_stored(name))
        return next((value for value in own if value is not None), None)

    def changed_names(self, old: ServiceSource, new: ServiceSource, uses: Uses) -> set[str]:
        return {name for name in uses.names if old.value(name) != new.value(name)}

    def refresh(
        self,
        spec: ServiceSpec,
        old: ServiceSource,
        peers: Sequence[ServiceSpec],
        *,
        is_old: bool = False,
        repeated: frozenset[str] = frozenset(),
    ) -> Refreshed:
        """Refresh a spec, which is one of `peers`. Their networks must be named.

        The variables in `repeated` reach their entries even with the same value, because an
        Engine API client may have replaced those.
        """
        new, uses = self.wanted(old, spec, is_old=is_old), self.finder.of(old, spec)
        changed = self.changed_names(old, new, uses)
        has_new_secrets = uses.secrets.keys() & (new.applied.secrets - old.applied.secrets)
        dropped = old.applied.named_values.keys() - new.applied.named_values.keys()
        result, written = Refreshed(spec=spec, source=new), dict[str, str]()
        tied = {key for key, names in uses.environment.items() if names & repeated}
        tied -= new.applied.named_values.keys()
        if (changed or has_new_secrets or dropped or tied) and uses != Uses(
            at_deploy=uses.at_deploy, image=uses.image
        ):
            with masking_errors(self.settings.of_service(spec.name).values):
                result, written = self._from_files(result, old, peers, changed)
        own = environment_of(result.spec)
        entries: dict[str, str | None] = {
            name: written.get(name)
            for name in dropped
            if own.get(name) == entry_for(name, old.applied.named_values[name])
        }
        entries |= {key: written[key] for key in tied & written.keys()}
        kept = self.settings.kept(spec.name)
        entries |= {
            name: entry_for(name, value)
            for name, value in new.applied.named_values.items()
            if (VARIABLE, name) not in kept or value != old.applied.named_values.get(name)
        }
        attached = self._with_named_secrets(with_entries(result.spec, entries), old, new, uses)
        result = self._with_contents(replace(result, spec=attached), old, uses)
        is_same = container_of(result.spec).secrets == container_of(spec).secrets
        return replace(result, has_same_secrets=is_same)

    def of_running(self) -> dict[str, Refreshed]:
        """Return the running services as they would be with these settings."""
        running, view = self._running, self._view
        specs = named(
            view, (one.spec for one in filter(None, map(view.service_named, running)))
        )
        found = {spec.name: Refreshed(spec=spec, source=running[spec.name]) for spec in specs}
        for spec in specs:
            with suppress(InvalidArgument):  # files that no longer load must not block others
                found[spec.name] = self.refresh(spec, running[spec.name], specs)
        return found

    def _from_files(
        self,
        unchanged: Refreshed,
        old: ServiceSource,
        peers: Sequence[ServiceSpec],
        changed: set[str],
    ) -> tuple[Refreshed, dict[str, str]]:
        """Return the refreshed spec, and the environment that the files give it."""
        (before, was_unset), (after, unset) = (
            self._read(source, peers) for source in (old, unchanged.source)
        )
        if refusals := [line for line in after.refusals if line not in before.refusals]:
            raise InvalidArgument.listing(refusals)
        key = next(
            k for k in after.app.services if service_key(k) == short_name(unchanged.spec)
        )
        spec, used = edited_spec(self._view, key, before, after), after.app.services[key].spec
        if "build" in after.document["services"][key]:
            spec = _with_image_of(unchanged.spec, spec)
        references = set(references_of(used))
        networks = _new(before.app.networks, after.app.networks, "network", references)
        configs = _new(before.app.configs, after.app.configs, "config", references)
        secrets, renewed = self._secrets_of_variables(unchanged, after, changed)
        result = replace(
            unchanged,
            spec=with_current_payloads(spec, renewed, {config.name for config in configs}),
            networks=networks,
            configs=tuple(one for one in configs if not one.data.endswith(NOT_KEPT.encode())),
            secrets=secrets,
            unset=frozenset((unset - was_unset) & changed),
        )
        return result, environment_of(used)

    def _read(
        self, source: ServiceSource, peers: Sequence[ServiceSpec]
    ) -> tuple[Converted, set[str]]:
        project, applied = source.project, source.applied
        key = (project, applied.values, applied.secrets, peers)
        for known, reading in self._readings:
            if known == key:
                return reading
        if project.written is None:
            raise InvalidArgument("the cluster does not have the Compose files: deploy again")
        files, reader = read_project(project.written, project.variables, applied, peers)
        document = files.document
        files = replace(files, app=with_networking(self._view, files.app, lambda: document))
        self._readings.append((key, (files, reader.interpolator.unset)))
        return self._readings[-1][1]

    def _secrets_of_variables(
        self, service: Refreshed, after: Converted, changed: set[str]
    ) -> tuple[tuple[PayloadSpec, ...], set[str]]:
        """Return the secrets that get a variable's new value, and the names of all affected."""
        source, contents = service.source, {}
        for key, variable in self.finder.of(source, service.spec).secrets.items():
            if variable in changed and key not in source.applied.secrets:
                name = after.document["secrets"][key].get("name") or secret_name(self._app, key)
                contents[name] = source.value(variable)
        specs = tuple(
            replace(secret, data=content.encode())
            for secret in after.app.secrets
            if (content := contents.get(secret.name)) is not None
        )
        return specs, set(contents)

    def _with_named_secrets(
        self, spec: ServiceSpec, old: ServiceSource, new: ServiceSource, uses: Uses
    ) -> ServiceSpec:
        """Attach and detach the secrets that commands name."""
        app, named = self._app, new.applied.named_secrets
        detached = old.applied.named_secrets - named - uses.secrets.keys()
        gone = {secret_name(app, key) for key in detached}
        references = [one for one in container_of(spec).secrets if one.secret_name not in gone]
        for key in sorted(named):
            if all(one.secret_name != secret_name(app, key) for one in references):
                file = ReferenceFile(name=key, uid="0", gid="0", mode=_READABLE)
                references = [one for one in references if not one.file or one.file.name != key]
                references.append(SecretReference(secret_name=secret_name(app, key), file=file))
                references.sort(key=lambda reference: reference.secret_name)
        return with_container(spec, secrets=tuple(references))

    def _with_contents(self, result: Refreshed, old: ServiceSource, uses: Uses) -> Refreshed:
        """Give the spec's secrets their current contents, or those that the service keeps."""
        app, kept = self._app, self.settings.kept(result.spec.name)
        keys = {
            secret_name(app, name): key
            for name, variable in uses.secrets.items()
            # The cluster has a project's own value of such a variable only in the secret.
            if (key := SettingKey(VARIABLE, variable)) in kept and kept[key].value is None
            if old.value(variable) is not None and name not in result.source.applied.secrets
        } | {secret_name(app, key.name): key for key in kept if key.kind == SECRET}
        names = {secret_name(app, key) for key in self.settings.stored.secrets}
        substituted, unreplaced = set[SettingKey](), set[SettingKey]()

        def with_content(one: SecretReference) -> SecretReference:
            if (key := keys.get(one.secret_name)) is None:
                if one.secret_id and one.secret_name in names & self._secrets.keys():
                    return replace(one, secret_id=self._secrets[one.secret_name].id)
                return one
            earlier, stored = kept[key], self.settings.stored.entries[key]
            if not earlier.entry.is_removed:
                return replace(one, secret_id=earlier.entry.value)
            others = (*earlier.mounted, *earlier.running)
            found = next((other for other in others if other.file == one.file), None)
            if not stored.is_removed and (found or one).secret_id in ("", stored.value):
                unreplaced.add(key)
            elif found is not None:
                substituted.add(key)
            return found or one

        references = tuple(map(with_content, container_of(result.spec).secrets))
        return replace(
            result,
            spec=with_container(result.spec, secrets=references),
            substituted=frozenset(substituted),
            unreplaced=frozenset(unreplaced),
        )


def _with_image_of(old: ServiceSpec, new: ServiceSpec) -> ServiceSpec:
    """Keep a built image: its new name would have nothing behind it until the next build."""
    labels = {key: text for key, text in new.labels.items() if key != IMAGE_LABEL}
    labels |= {key: text for key, text in old.labels.items() if key == IMAGE_LABEL}
    template, placement = new.task_template, old.task_template.placement
    if placement is not None and template.placement is not None:
        kept = replace(template.placement, platforms=placement.platforms)
        template = replace(template, placement=kept)
    new = replace(new, labels=labels, task_template=template)
    return with_container(new, image=image_of(old))


def _new[T: (NetworkSpec, PayloadSpec)](
    before: Sequence[T], after: Sequence[T], kind: str, used: set[tuple[str, str]]
) -> tuple[T, ...]:
    return tuple(one for one in after if one not in before and (kind, one.name) in used)
