"""Finds changes of a password that a database reads only when it creates its data. Pure."""

import posixpath
from collections.abc import Container, Iterator, Mapping
from shlex import quote
from typing import NamedTuple

from manager.apps.services.new_data import new_data, unused_data
from manager.apps.services.service_risks import adopted_paths
from manager.apps.services.spec_entries import container_of
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.apps.versions import app_of, short_name
from shoal.model.apps.warnings import password_warning
from shoal.model.ids import ConfigID, SecretID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import Storage, data_mounts
from shoal.model.volumes.database_mounts import Account, accounts_at

_FILE_FORMS = ("{}_FILE", "{}__FILE", "FILE__{}")
"""How images name a file with a variable's value. The official ones take the first form."""


class StoredPassword(NamedTuple):
    """A password that a database has in a named volume or host path, which `key` names."""

    key: str
    digest: str
    variable: str
    account: Account


def stored_passwords(view: View, sealer: Sealer, spec: ServiceSpec) -> Iterator[StoredPassword]:
    """Yield the passwords that a spec creates its databases with."""
    for path, storage in data_mounts(spec).items():
        for account in accounts_at(spec, (path,)):
            variable, value = _password(view, sealer, spec, account)
            if value and isinstance(value, bytes):
                key = f"{storage.description}: {account.password.variables[0]}"
                digest = sealer.digest(value, f"password in {key}")
                yield StoredPassword(key, digest, variable, account)


def removed_password_risks(
    before: View, after: View, sealer: Sealer, spec: ServiceSpec, known: Mapping[str, str]
) -> Iterator[RiskyChange]:
    """Yield the risks of a new service on a removed app's data, whose digests are `known`."""
    service = after.service_named(spec.name)
    if service is not None and new_data(before, [service]).is_all:
        return
    for stored in stored_passwords(after, sealer, spec):
        if known.get(stored.key, stored.digest) != stored.digest:
            text = (
                f"the password in {stored.variable} differs from that of the removed app, whose"
                f" data was kept. {stored.account.product} keeps the old password, and refuses"
                " clients that get the new one. Deploy with the old one, or use a new volume"
                " or path to start empty"
            )
            key = short_name(spec)
            message = password_warning(key, text)
            yield RiskyChange(kind=RiskKind.DATABASE_PASSWORD, service=key, message=message)


def password_risks(
    before: View, after: View, sealer: Sealer | None, old: Service, spec: ServiceSpec
) -> Iterator[RiskyChange]:
    """Yield the risks of starting `spec` on the data of `old`. `after` has the new secrets.

    The result confirms a guess of a secret. So pass `sealer` only after the caller's right to
    run `spec` has been checked. Without it, secrets and configs are compared by their IDs.
    """
    for account in database_accounts(before, old, spec):
        old_name, old_value = _password(before, sealer, old.spec, account)
        name, value = _password(after, sealer, spec, account)
        if old_value is None or value is None or old_value == value:
            continue
        if new_data(before, [old]).is_all:
            continue
        # Without a password, most images refuse their first start and leave the volume empty.
        if not old_value and unused_data(before, [old], old.created_at).is_all:
            continue
        text = _change(account, name, old.spec) if value else _removal(account, old_name)
        key = short_name(spec)
        message = password_warning(key, text)
        yield RiskyChange(kind=RiskKind.DATABASE_PASSWORD, service=key, message=message)


def database_accounts(view: View, old: Service, spec: ServiceSpec) -> Iterator[Account]:
    """Yield the accounts of the databases whose files `spec` takes over.

    The mounts decide, because a database's clients often have the same variables.
    """
    adopted = adopted_paths(view, old) if old.spec.name == spec.name else ()
    storages: set[Storage] = set(data_mounts(old.spec, adopted).values())
    paths = [
        path for path, storage in data_mounts(spec, adopted).items() if storage in storages
    ]
    if paths:
        yield from accounts_at(spec, paths)


def _variables(spec: ServiceSpec) -> dict[str, str]:
    entries = (entry.partition("=") for entry in container_of(spec).env)
    return {name: value for name, _, value in entries if value}


def _password(
    view: View, sealer: Sealer | None, spec: ServiceSpec, account: Account
) -> tuple[str, bytes | str | None]:
    """Return the variable, and the password or what `_file_content` returns for it."""
    variables = _variables(spec)
    for name in account.password.variables:
        if name in variables:
            return name, variables[name].encode()
        for of_file in _file_variables(name, variables):
            path = posixpath.normpath(variables[of_file])
            return of_file, _file_content(view, sealer, spec, path)
    return "", b""


def _file_variables(name: str, variables: Container[str]) -> list[str]:
    return [form.format(name) for form in _FILE_FORMS if form.format(name) in variables]


def _file_content(
    view: View, sealer: Sealer | None, spec: ServiceSpec, path: str
) -> bytes | str | None:
    """Return the password, or without `sealer` its ID. None if only a node can read it."""
    container = container_of(spec)
    for reference in container.secrets:
        is_file = reference.file and posixpath.join("/run/secrets", reference.file.name) == path
        if is_file and (secret := view.secret(SecretID(reference.secret_id))):
            return secret_bytes(sealer, secret).rstrip(b"\n") if sealer else secret.id
    for other in container.configs:
        is_file = other.file and posixpath.join("/", other.file.name) == path
        if is_file and (config := view.config(ConfigID(other.config_id))):
            return config.data.rstrip(b"\n") if sealer else config.id
    return None


def _change(account: Account, name: str, running: ServiceSpec) -> str:
    return (
        f"the password in {name} changes, but {account.product} reads it only when it creates"
        " its data. It keeps the old password, and refuses clients that get the new one. Unless"
        f" it has the new one already: (1) run `{_client_command(account, running)}`; (2)"
        f" {account.password.action}; (3) make this change, unless it is deployed already"
    )


def _removal(account: Account, name: str) -> str:
    return (
        f"{name} is removed or empty, but {account.product} keeps the password in its data."
        " Its clients and its backups may still need it: keep the variable, or note its value"
    )


def _client_command(account: Account, spec: ServiceSpec) -> str:
    """The container's shell fills in the account's name, which may be a stored value."""
    variables = _variables(spec)
    users = [f'"${name}"' for name in account.password.user_variables if name in variables]
    users += [
        f'"$(cat "${of_file}")"'
        for name in account.password.user_variables
        for of_file in _file_variables(name, variables)
    ]
    client = account.password.client.format(user=users[0] if users else account.password.user)
    app = app_of(spec.labels)
    start = (
        f"shoal exec {quote(f'{app}/{short_name(spec)}')}"
        if app
        else "docker exec -it CONTAINER"
    )
    return f"{start} sh -c {quote(client)}" if users else f"{start} {client}"
