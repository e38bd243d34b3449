"""`shoal ingress ca` and `shoal ingress certificates`."""

import argparse
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path

from shoal.cli.client.api import Client
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.model.api.routes.shoal_routes import (
    CERTIFICATE_ADD,
    CERTIFICATE_LIST,
    CERTIFICATE_REMOVE,
    CERTIFICATE_RETRY,
    INGRESS_CA,
)
from shoal.model.errors import InvalidArgument
from shoal.model.formats.utf8 import decode_value
from shoal.model.ingress.certificates import (
    MAX_PEM_BYTES,
    AddedCertificate,
    CertificateStatus,
    IngressRoot,
    OwnCertificate,
)


def add_commands(commands: Subcommands) -> None:
    ca = add_command(commands, "ca", "print the certificate of the cluster's own CA")
    set_action(ca, _print_root)
    listing = add_command(commands, "certificates", "list, add and remove certificates")
    add_json_argument(listing)
    verbs = listing.add_subparsers(metavar="[COMMAND]")
    set_action(listing, _list)
    explicit = add_command(verbs, "ls", "list the certificates (default)", _list)
    add_json_argument(explicit, group_has_it=True)
    add = add_command(verbs, "add", "add your own certificate")
    add.add_argument(
        "files",
        nargs="+",
        metavar="FILE",
        help="certificate, chain and key as PEM, in any order; - is standard input",
    )
    set_action(add, _add)
    remove = add_command(verbs, "rm", "remove a certificate; a domain in use gets a new one")
    retry = add_command(verbs, "retry", "retry a failed certificate order now")
    for parser, action in ((remove, _remove), (retry, _retry)):
        parser.add_argument("name", metavar="DOMAIN", help="a domain or wildcard from the list")
        set_action(parser, action)


def read_pem_files(names: Sequence[str]) -> str:
    """Return the concatenated files; the manager separates the PEM blocks."""
    return "\n".join(map(_read_pem_file, names))


def _read_pem_file(name: str) -> str:
    try:
        with nullcontext(sys.stdin.buffer) if name == "-" else Path(name).open("rb") as file:
            content = file.read(MAX_PEM_BYTES + 1)
    except OSError as error:
        raise InvalidArgument(f"cannot read {name}: {error.strerror}") from error
    if len(content) > MAX_PEM_BYTES:
        raise InvalidArgument(f"{name} is larger than {MAX_PEM_BYTES // 1024} KiB")
    text = decode_value(content, name, errors="replace")
    if "-----BEGIN" not in text:
        raise InvalidArgument(
            f"{name} is not PEM: it has no line -----BEGIN in UTF-8. Convert a .pfx or .p12"
            " file with `openssl pkcs12 -nodes -in FILE`, DER with `openssl x509 -inform der"
            " -in FILE`"
        )
    return text


async def _print_root(client: Client, _: argparse.Namespace) -> int:
    print((await client.get(INGRESS_CA.path(), IngressRoot)).certificate, end="")
    return 0


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    found = await client.get(CERTIFICATE_LIST.path(), list[CertificateStatus])
    if arguments.json:
        print_json(found)
    else:
        print_table(("NAME", "STATE", "SOURCE", "EXPIRES", "MESSAGE"), list(map(_row, found)))
    return 0


def _row(status: CertificateStatus) -> tuple[str, ...]:
    expires = f"{status.not_after:%Y-%m-%d}" if status.not_after else ""
    retry = f"; next try {status.retry_at:%Y-%m-%d %H:%M} UTC" if status.retry_at else ""
    return status.name, status.state, status.source or "", expires, status.message + retry


async def _add(client: Client, arguments: argparse.Namespace) -> int:
    body = OwnCertificate(pem=read_pem_files(arguments.files))
    added = await client.call("POST", CERTIFICATE_ADD.path(), AddedCertificate, body=body)
    print(
        f"Added the certificate for {', '.join(added.names)}, valid until {added.not_after:%F}."
    )
    for warning in added.warnings:
        print(f"warning: {warning}", file=sys.stderr)
    return 0


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    await client.send("DELETE", CERTIFICATE_REMOVE.path(name=_domain(arguments.name)))
    print(f"Removed the certificate for {arguments.name}.")
    return 0


async def _retry(client: Client, arguments: argparse.Namespace) -> int:
    await client.send("POST", CERTIFICATE_RETRY.path(name=_domain(arguments.name)))
    print("The leader is retrying; `shoal ingress certificates` shows the result.")
    return 0


def _domain(name: str) -> str:
    if "/" in name or not name.strip("."):
        raise InvalidArgument(f"{name!r} is not a valid domain, such as app.example.com")
    return name
