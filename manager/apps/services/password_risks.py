"""Finds changes of a password that a database reads only when it creates its data. Pure."""

import posixpath
import re
from collections.abc import Iterator
from shlex import quote

from manager.apps.services.new_data import new_data, unused_data
from manager.apps.services.password_table import (
    OF_MARIADB,
    OF_MYSQL,
    OF_OTHERS,
    InitialPassword,
)
from manager.apps.services.service_risks import adopted_paths
from manager.apps.services.spec_entries import container_of
from manager.operations.secrets_and_configs import secret_bytes
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.risks import RiskKind, RiskyChange, service_risk
from shoal.model.apps.versions import app_of, short_name
from shoal.model.host_paths import is_within
from shoal.model.ids import ConfigID, SecretID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import Storage, data_mounts

_FILE = "_FILE"
_DIRECTORY_FLAG = re.compile(r"--(?:datadir|dbpath)[= ](/\S+)")


def password_risks(
    before: View, after: View, sealer: Sealer, old: Service, spec: ServiceSpec
) -> Iterator[RiskyChange]:
    """Yield the risks of starting `spec` on the data of `old`. `after` has the new secrets."""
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
        yield service_risk(RiskKind.DATABASE_PASSWORD, spec, text)


def database_accounts(view: View, old: Service, spec: ServiceSpec) -> Iterator[InitialPassword]:
    """Yield the accounts of the databases whose files `spec` takes over.

    The mounts decide, because a database's clients often have the same variables.
    """
    adopted = adopted_paths(view, old) if old.spec.name == spec.name else ()
    storages: set[Storage] = set(data_mounts(old.spec, adopted).values())
    paths = [
        path for path, storage in data_mounts(spec, adopted).items() if storage in storages
    ]
    if not paths:
        return
    container, variables = container_of(spec), _variables(spec)
    chosen = _DIRECTORY_FLAG.findall(" ".join((*container.command, *container.args)))
    chosen += [variables["PGDATA"]] if "PGDATA" in variables else []
    has_chosen = any(is_within(directory, path) for directory in chosen for path in paths)
    is_mariadb = "mariadb" in container.image or any(
        n.startswith("MARIADB_") for n in variables
    )
    for account in (*(OF_MARIADB if is_mariadb else OF_MYSQL), *OF_OTHERS):
        has_usual = any(is_within(path, top) for top in account.directories for path in paths)
        if (has_usual or has_chosen) and account.image in container.image:
            yield account


def _variables(spec: ServiceSpec) -> dict[str, str]:
    entries = (entry.partition("=") for entry in container_of(spec).env)
    return {name: value for name, _, value in entries if value}


def _password(
    view: View, sealer: Sealer, spec: ServiceSpec, account: InitialPassword
) -> tuple[str, bytes | None]:
    """Return the variable and the password; that is None if only the node can read its file."""
    variables = _variables(spec)
    for name in account.variables:
        if name in variables:
            return name, variables[name].encode()
        if path := variables.get(name + _FILE):
            content = _file_content(view, sealer, spec, posixpath.normpath(path))
            return name + _FILE, content and content.rstrip(b"\n")  # as the entrypoints read it
    return "", b""


def _file_content(view: View, sealer: Sealer, spec: ServiceSpec, path: str) -> bytes | None:
    container = container_of(spec)
    for one in container.secrets:
        if one.file and posixpath.join("/run/secrets", one.file.name) == path:
            secret = view.secret(SecretID(one.secret_id))
            return secret_bytes(sealer, secret) if secret is not None else None
    for other in container.configs:
        if other.file and posixpath.join("/", other.file.name) == path:
            config = view.config(ConfigID(other.config_id))
            return config.data if config is not None else None
    return None


def _change(account: InitialPassword, name: str, running: ServiceSpec) -> str:
    return (
        f"the password in {name} changes, but {account.product} reads it only when it creates"
        " its data. It keeps the old password, and refuses clients that get the new one. Unless"
        f" it has the new one already: (1) run `{_client_command(account, running)}`; (2)"
        f" {account.action}; (3) repeat this change, so that all services get it"
    )


def _removal(account: InitialPassword, name: str) -> str:
    return (
        f"{name} is removed or empty, but {account.product} keeps the password in its data."
        " Its clients and its backups may still need it: keep the variable, or note its value"
    )


def _client_command(account: InitialPassword, spec: ServiceSpec) -> str:
    """The container's shell fills in the account's name, which may be a stored value."""
    variables = _variables(spec)
    users = [f'"${name}"' for name in account.user_variables if name in variables]
    users += [
        f'"$(cat "${n}{_FILE}")"' for n in account.user_variables if n + _FILE in variables
    ]
    client = account.client.format(user=users[0] if users else account.user)
    app = app_of(spec.labels)
    start = (
        f"shoal exec {quote(f'{app}/{short_name(spec)}')}"
        if app
        else "docker exec -it CONTAINER"
    )
    return f"{start} sh -c {quote(client)}" if users else f"{start} {client}"
