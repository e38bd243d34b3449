"""Turns a request to change variables or secrets into changes of the store."""

import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.apps.history.settings import (
    Entry,
    Settings,
    current_secrets,
    present,
    read_settings,
    storing,
)
from manager.apps.history.versions import current_specs, followed_version
from manager.apps.services.shared_objects import payload_changes
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.secrets_and_configs import new_secret
from manager.state.view import View
from shoal.common.compose.dotenv import dotenv_templates, parse_dotenv
from shoal.model.access.audit import Caller
from shoal.model.api.apps.settings import SecretsChange, VariablesChange
from shoal.model.apps.names import service_key
from shoal.model.apps.settings import (
    MAX_SETTINGS,
    MAX_TOTAL_BYTES,
    check_secret_key,
    check_variable,
    check_variable_name,
    configures_compose,
    secret_name,
)
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change, Update
from shoal.model.compose.interpolation import Interpolator, referenced_names
from shoal.model.errors import AlreadyExists, InvalidArgument, NotFound
from shoal.model.formats.utf8 import decode_file
from shoal.model.formats.wording import did_you_mean, first_names
from shoal.model.ids import SecretID
from shoal.model.objects import Secret
from shoal.model.shoal_labels import REPLACE
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.stack_labels import APP_LABEL
from shoal.model.validate.secrets_and_configs import SECRET_BYTES, check_payload_name

_NAMED = 10
_SERVICE = re.compile(r"[\w-]{1,255}", re.ASCII)
_MAX_DOTENV_CHARACTERS = 1 << 20


def imported_variables(
    change: VariablesChange, stored: Mapping[str, str]
) -> tuple[dict[str, str], list[str]]:
    """Return the variables of the request's `.env` text, and the names that were left out.

    A reference takes its value from the lines before it, else from the stored variables.
    """
    file, interpolator = change.dotenv_name, Interpolator()
    if len(change.dotenv) > _MAX_DOTENV_CHARACTERS:
        raise InvalidArgument(f"{file} is larger than {_MAX_DOTENV_CHARACTERS >> 20} MiB")
    text = decode_file(change.dotenv.encode(), file)
    names = dotenv_templates(text, file)
    found = parse_dotenv(text, file, interpolator, {}, stored)
    if interpolator.unset:
        damaged = (
            n for n, line in names.items() if referenced_names(line) & interpolator.unset
        )
        raise InvalidArgument(
            f"{file}: the value of {next(damaged, 'a variable')} has a $ that names a variable"
            " without a value: put the value in single quotes to keep the $, or set that"
            " variable first"
        )
    skipped = [name for name, line in names.items() if line is None or configures_compose(name)]
    if change.dotenv and len(skipped) == len(names):
        raise InvalidArgument(f"{file} has no variables to import: write lines of NAME=value")
    for name in names:
        try:
            check_variable_name(name)
        except InvalidArgument as error:
            raise InvalidArgument(f"{file}: {name}: {error}") from error
    return {name: found[name] for name in names if name not in skipped}, skipped


class SettingsChanges:
    """Computes one caller's changes of an app's settings, for any state of the cluster."""

    def __init__(
        self, operations: ClusterOperations, app: str, caller: Caller, now: datetime
    ) -> None:
        self._sealer = operations.sealer
        self._ids = operations.ids
        self._app = app
        self._now = now
        self._stamp = Entry(
            updated_at=now,
            updated_by=caller.name,
            by_admin=not caller.is_limited,
            by_app_user=bool(caller.apps),
        )

    def of_variables(self, change: VariablesChange, view: View) -> list[Change]:
        before = read_settings(view, self._sealer, self._app)
        for name, value in change.set.items():
            check_variable(name, value)
        for name in change.unset:
            check_variable_name(name)
        if change.only_new and not followed_version(view, self._app, change.request_id):
            self._check_new("variable", change.set, before.variables)
        entries = self._changed(
            view, "variable", before.variables, change.set, change.unset, change.services
        )
        return self._with_variables(view, before, entries)

    def of_copies(self, copies: Mapping[str, Entry], view: View) -> list[Change]:
        """Store another app's variables. A deployer's value keeps a deployer's rights."""
        before = read_settings(view, self._sealer, self._app)
        values = {name: e.value for name, e in copies.items() if name not in before.values}
        entries = self._changed(view, "variable", before.variables, values, (), ())
        for name in values:
            source = copies[name]
            entries[name] = replace(entries[name], services=source.services)
            if self._stamp.by_admin and not source.by_admin:
                entries[name] = replace(
                    entries[name],
                    by_admin=False,
                    by_app_user=source.by_app_user,
                    updated_by=source.updated_by,
                )
        return self._with_variables(view, before, entries)

    def _with_variables(
        self, view: View, before: Settings, entries: dict[str, Entry]
    ) -> list[Change]:
        after = replace(before, variables=entries)
        size = sum(len(name) + len(value.encode()) for name, value in after.values.items())
        if size > MAX_TOTAL_BYTES:
            raise InvalidArgument(
                f"the variables of app {self._app} would take more than {MAX_TOTAL_BYTES >> 10}"
                " KiB together: store large values with `shoal secret set`"
            )
        return self._storing(view, before, after)

    def of_secrets(self, change: SecretsChange, view: View) -> list[Change]:
        before, changes = read_settings(view, self._sealer, self._app), list[Change]()
        for key in (*change.set, *change.remove):
            check_secret_key(key)
        if change.only_new and not followed_version(view, self._app, change.request_id):
            self._check_new("secret", change.set, before.secrets)
        if sum(map(len, change.set.values())) >= SECRET_BYTES:
            raise InvalidArgument(
                f"a secret must be smaller than {SECRET_BYTES >> 10} KiB, and so must those of"
                " one request together"
            )
        for key, content in change.set.items():
            changes += self._content_changes(view, key, content)
        existing = current_secrets(view, self._app)
        written = (change.object for change in changes)
        ids = {name: secret.id for name, secret in existing.items()} | {
            secret.name: secret.id
            for secret in written
            if isinstance(secret, Secret) and not secret.replaced
        }
        values = {key: ids[secret_name(self._app, key)] for key in change.set}
        entries = self._changed(
            view, "secret", before.secrets, values, change.remove, change.services
        )
        for key in () if change.services else before.secret_names & set(change.remove):
            # The reaper deletes it once no service and no version has it.
            secret = existing[secret_name(self._app, key)]
            changes.append(Update(replace(secret, replaced=True, updated_at=self._now)))
        return changes + self._storing(view, before, replace(before, secrets=entries))

    def _content_changes(self, view: View, key: str, content: bytes) -> tuple[Change, ...]:
        if not content:
            raise InvalidArgument(f"the secret {key} is empty: give it a value")
        spec = PayloadSpec(
            name=secret_name(self._app, key),
            labels={APP_LABEL: self._app, REPLACE: "true"},
            data=content,
        )
        check_payload_name(spec.name)
        secret = new_secret(self._sealer, spec, SecretID(self._ids.new()), self._now)
        named = (
            secret
            for secret in view.secrets()
            if secret.name == spec.name and not secret.replaced
        )
        # `payload_changes` would accept the right content, and so confirm a guess.
        if any(other.labels.get(APP_LABEL) != self._app for other in named):
            raise InvalidArgument(
                f"a secret {spec.name} exists and does not belong to app {self._app}: choose"
                f" another name than {key}"
            )
        return payload_changes(view, secret, self._sealer)

    def _changed(
        self,
        view: View,
        kind: str,
        before: Mapping[str, Entry],
        values: Mapping[str, str],
        removed: Sequence[str],
        services: Iterable[str],
    ) -> dict[str, Entry]:
        entries, stored = dict(before), present(before)
        keys = tuple(dict.fromkeys(map(service_key, services)))
        if both := sorted(values.keys() & set(removed)):
            raise InvalidArgument(f"the {kind} {both[0]} cannot be set and removed at once")
        if values:
            self._check_services(view, keys)
        for name, value in values.items():
            entries[name] = self._set(before.get(name), value, keys)
        for name in removed:
            if name not in before:
                hint = did_you_mean(name, stored)
                raise NotFound(
                    f"app {self._app} has no {kind} {name}" + (f": {hint}" if hint else "")
                )
            if name not in stored:  # a client repeats a request whose answer it has lost
                continue
            known = (*stored[name].services, *stored[name].former_services)
            if others := [key for key in keys if key not in known]:
                raise NotFound(f"the {kind} {name} was not set for the service {others[0]}")
            entries[name] = self._removed(stored[name], keys)
        if len(present(entries)) > MAX_SETTINGS:
            raise InvalidArgument(f"an app has at most {MAX_SETTINGS} {kind}s")
        gone = sorted(entries.keys() - present(entries), key=lambda n: entries[n].updated_at)
        forgotten = set(gone[:-MAX_SETTINGS])
        return {name: entry for name, entry in entries.items() if name not in forgotten}

    def _check_new(self, kind: str, names: Iterable[str], before: Mapping[str, Entry]) -> None:
        if taken := sorted(present(before).keys() & set(names)):
            raise AlreadyExists(
                f"app {self._app} already has the {kind} {first_names(taken, _NAMED)}: choose"
                f" another name, or change that {kind}"
            )

    def _set(self, old: Entry | None, value: str, keys: Sequence[str]) -> Entry:
        if old is None:
            return replace(self._stamp, value=value, services=tuple(sorted(keys)))
        services = tuple(sorted({*(() if old.is_removed else old.services), *keys}))
        is_same = (old.is_removed, old.value, old.services) == (False, value, services)
        if is_same and (old.by_admin or not self._stamp.by_admin):
            return old
        return replace(
            self._stamp, value=value, services=services, former_services=old.former_services
        )

    def _removed(self, old: Entry, keys: Sequence[str]) -> Entry:
        former = tuple(sorted({*old.former_services, *(keys or old.services)}))
        if not keys:
            return replace(self._stamp, is_removed=True, former_services=former)
        services = tuple(key for key in old.services if key not in keys)
        return replace(old, services=services, former_services=former)

    def _check_services(self, view: View, keys: Iterable[str]) -> None:
        known = sorted(map(short_name, current_specs(view, self._app).values()))
        for key in keys:
            if not _SERVICE.fullmatch(key):
                raise InvalidArgument(f"{key[:80]!r} is not a valid service name")
            if known and key not in known:
                hint = did_you_mean(key, known) or f"it has {first_names(known, _NAMED)}"
                raise NotFound(f"app {self._app} has no service {key}: {hint}")

    def _storing(self, view: View, before: Settings, after: Settings) -> list[Change]:
        return (
            []
            if after == before
            else list(storing(view, self._sealer, self._app, after, self._now))
        )
