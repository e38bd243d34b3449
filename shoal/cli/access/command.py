"""`shoal access add|update|ls|rm|ca`: manages users with remote access to the cluster."""

import argparse
import os
import shlex
import sys
from pathlib import Path
from tempfile import TemporaryFile

from cryptography import x509
from yarl import URL

from shoal.cli.access import oidc
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments
from shoal.cli.secret_input import read_secret
from shoal.cli.subcommands import add_command, add_subcommands, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.pki.certificates import new_csr_pem, new_key_pem
from shoal.model.access import api
from shoal.model.access.token_format import Token, format_token
from shoal.model.api.routes.shoal_routes import (
    ACCESS_STATUS,
    USER_ADD,
    USER_REMOVE,
    USER_UPDATE,
)
from shoal.model.errors import FailedPrecondition, InvalidArgument


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    parser.set_defaults(secret_kind="")
    commands = add_subcommands(parser)
    add = add_command(
        commands, "add", "add a user, with a string for `shoal login` or a password"
    )
    update = add_command(commands, "update", "change a user's role, apps or credentials")
    for command in (add, update):
        _add_user_arguments(command)
    listing = add_command(commands, "ls", "list the users")
    add_json_argument(listing)
    remove = add_command(commands, "rm", "remove users and end their sessions immediately")
    remove.add_argument("names", metavar="NAME", nargs="+")
    root = add_command(commands, "ca", "print the CA that signs the dashboard's certificate")
    provider = add_command(commands, "oidc", "configure dashboard sign-in with OpenID Connect")
    oidc.add_arguments(provider)
    actions = {add: _add, update: _update, listing: _list, remove: _remove, root: _print_ca}
    for command, action in (*actions.items(), (provider, oidc.configure)):
        set_action(command, action, prepare=_read_secret)


def _add_user_arguments(parser: argparse.ArgumentParser) -> None:
    add, roles = parser.add_argument, [role.value for role in api.Role]
    add("name", metavar="NAME")
    add(
        "--role",
        type=str.lower,
        choices=roles,
        help="default for a new user: viewer; with --app, deployer",
    )
    limit = parser.add_mutually_exclusive_group()
    limit.add_argument(
        "--app",
        dest="apps",
        metavar="APP",
        nargs="+",
        action="extend",
        help="limit the user to these apps, which need not exist yet; replaces the last list",
    )
    limit.add_argument(
        "--all-apps", dest="apps", action="store_const", const=[], help="lift the limit to apps"
    )
    add(
        "--password",
        "--password-stdin",
        dest="secret_kind",
        action="store_const",
        const="password",
        help="prompt for a dashboard password, or read it from standard input",
    )
    add(
        "--certificate",
        action="store_true",
        help="issue a login string and its certificate (default for `add` without --password)",
    )
    add(
        "--days",
        type=int,
        help=f"certificate validity in days (default: {api.CERTIFICATE_DAYS})",
    )
    add("--dir", type=Path, help="certificate directory (default: ~/.shoal/access/HOST/NAME)")
    add(
        "--address",
        metavar="HOST",
        default="",
        help="a manager's external DNS name or IP address",
    )


def _read_secret(arguments: argparse.Namespace) -> None:
    kind = arguments.secret_kind
    arguments.secret = read_secret(kind, confirm=kind == "password") if kind else ""


async def _add(client: Client, arguments: argparse.Namespace) -> int:
    arguments.certificate |= not arguments.secret
    if arguments.apps:
        arguments.role = arguments.role or api.Role.DEPLOYER
    return await _save(client, USER_ADD.path(), arguments)


async def _update(client: Client, arguments: argparse.Namespace) -> int:
    has_change = arguments.role or arguments.secret or arguments.apps is not None
    if not (has_change or _wants_certificate(arguments)):
        raise InvalidArgument(
            "nothing to change: specify --role, --password or --certificate, or --app"
        )
    return await _save(client, USER_UPDATE.path(name=arguments.name), arguments)


def _wants_certificate(arguments: argparse.Namespace) -> bool:
    return bool(arguments.certificate or arguments.dir or arguments.days is not None)


async def _save(client: Client, path: str, arguments: argparse.Namespace) -> int:
    """Create or update a user; print only the `docker context` command to stdout."""
    key = new_key_pem() if _wants_certificate(arguments) else b""
    directory = (arguments.dir or Path.home() / ".shoal/access").absolute()
    if key:
        _prepare(directory)  # before the old certificate is replaced
    request = api.UserRequest(
        apps=None if arguments.apps is None else tuple(arguments.apps),
        name=arguments.name,
        role=arguments.role,
        password=arguments.secret,
        csr=new_csr_pem(key).decode() if key else "",
        days=api.CERTIFICATE_DAYS if arguments.days is None else arguments.days,
        address=arguments.address,
    )
    user = await client.call("POST", path, api.AddedUser, body=request)
    limit = f", only for {', '.join(user.apps)}" if user.apps else ""
    print(f"{user.name} has the role {user.role}{limit}.", file=sys.stderr)
    if user.warning:
        print(f"shoal: warning: {user.warning}", file=sys.stderr)
    if key:
        host = arguments.address or user.addresses[0]
        directory = directory if arguments.dir else directory / host / user.name
        _prepare(directory)
        files = {"ca": user.ca.encode(), "cert": user.certificate.encode(), "key": key}
        fields = [f"host={URL.build(scheme='tcp', host=host, port=user.port)}"]
        fields += [f"{n}={_write(directory / f'{n}.pem', data)}" for n, data in files.items()]
        _hand_over(_login_string(user, key, arguments.address), user.name, directory)
        print(
            f"For `docker`, give them the .pem files in {directory}, and this command:",
            file=sys.stderr,
        )
        context = f"shoal-{user.name.replace('@', '-')}"
        print(f"docker context create {context} --docker {shlex.quote(','.join(fields))}")
    return 0


def _login_string(user: api.AddedUser, key: bytes, address: str) -> str:
    certificate = x509.load_pem_x509_certificate(user.certificate.encode())
    addresses = (address.strip().strip("[]"), *user.addresses)
    token = Token(
        name=user.name,
        addresses=tuple(dict.fromkeys(filter(None, addresses))),
        port=user.port,
        expires=certificate.not_valid_after_utc,
        ca=user.ca,
        certificate=user.certificate,
        key=key.decode(),
    )
    return format_token(token)


def _hand_over(login_string: str, name: str, directory: Path) -> None:
    """Write the string to a file. Show it only on a terminal, so that no script logs it."""
    file = _write(directory / "login.txt", f"{login_string}\n".encode())
    print(
        f"Send {name} the login string in {file}, as you would a password.\n"
        "They run `shoal login` and paste it.",
        file=sys.stderr,
    )
    if sys.stdout.isatty() and sys.stderr.isatty() and not os.environ.get("CI"):
        print(f"\n{login_string}\n", file=sys.stderr)


def _prepare(directory: Path) -> None:
    if set(str(directory)) & set(',"'):
        raise InvalidArgument(
            f"docker cannot use the path {directory}: choose a --dir without commas or quotes"
        )
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        TemporaryFile(dir=directory).close()
    except OSError as error:
        raise InvalidArgument(f"cannot write to {directory}: {error.strerror}") from error


def _write(file: Path, content: bytes) -> Path:
    try:
        file.unlink(missing_ok=True)
        with open(file, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as out:
            out.write(content)
    except OSError as error:
        raise FailedPrecondition(
            f"cannot write {file}: {error.strerror}; run `shoal access update NAME"
            " --certificate` to issue a new certificate"
        ) from error
    return file


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    users = (await client.get(ACCESS_STATUS.path(), api.AccessStatus)).users
    if arguments.json:
        print_json(users)
        return 0
    rows = [
        (
            user.name,
            user.role.value,
            "yes" if user.has_password else "no",
            f"until {user.certificate_expires:%Y-%m-%d}" if user.certificate_expires else "no",
            ",".join(user.apps) or "all",
        )
        for user in users
    ]
    print_table(("NAME", "ROLE", "PASSWORD", "CERTIFICATE", "APPS"), rows)
    return 0


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    for name in arguments.names:
        await client.send("DELETE", USER_REMOVE.path(name=name))
        print(name, flush=True)
    print("Revoked: their logins, certificates and sessions no longer work.", file=sys.stderr)
    return 0


async def _print_ca(client: Client, _: argparse.Namespace) -> int:
    if not (root := (await client.get(ACCESS_STATUS.path(), api.AccessStatus)).ca):
        raise FailedPrecondition(
            "there is no CA yet: run `shoal dashboard` or `shoal access add` first"
        )
    print(root, end="")
    return 0
