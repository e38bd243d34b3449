"""`shoal access oidc`: shows, sets or removes the OpenID Connect provider."""

import argparse

from yarl import URL

from shoal.cli.client.api import Client
from shoal.cli.ingress.certificates import read_pem_files
from shoal.model.access import api
from shoal.model.api.routes.shoal_routes import ACCESS_STATUS, OIDC_CONFIGURE, OIDC_REMOVE
from shoal.model.errors import InvalidArgument


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add a flag for each field of `OidcSettings`."""
    parser.epilog = "Flags replace the whole configuration. Without flags, it is printed."
    add = parser.add_argument
    add("switch", nargs="?", choices=("off",), help="remove the provider, and end its sessions")
    add("--issuer", metavar="URL", type=str.strip, help="the provider's issuer URL")
    add("--client-id", metavar="ID", type=str.strip, help="the client ID at the provider")
    add(
        "--client-secret",
        dest="secret_kind",
        action="store_const",
        const="client secret",
        help="prompt for the secret, or read it from standard input; omit for a public client",
    )
    for role in api.Role:
        text = "a group, a verified email address, or '*'; may be repeated"
        add(f"--{role}", dest=f"{role}s", metavar="WHO", action="append", help=text)
    add(
        "--trust-email",
        action="store_true",
        help="accept email addresses that the provider does not mark as verified; safe only if"
        " users cannot choose their own address",
    )
    add("--groups-claim", metavar="NAME", help="the claim that lists groups (default: groups)")
    add(
        "--scope",
        dest="scopes",
        action="append",
        help="scope to request (default: profile, email and groups)",
    )
    add("--ca", metavar="FILE", help="trust this CA for the provider")


async def configure(client: Client, arguments: argparse.Namespace) -> int:
    """Apply the flags, then print the configuration."""
    flags = vars(arguments) | {"client_secret": arguments.secret}
    given = {name: flags[name] for name in api.OidcSettings.__struct_fields__ if flags[name]}
    if arguments.switch and given:
        raise InvalidArgument("`shoal access oidc off` takes no settings")
    if arguments.switch:
        await client.send("DELETE", OIDC_REMOVE.path())
    elif given:
        if not (arguments.issuer and arguments.client_id):
            raise InvalidArgument(
                "specify the whole configuration, including --issuer and --client-id"
            )
        given["ca"] = read_pem_files([arguments.ca]) if arguments.ca else ""
        await client.send("POST", OIDC_CONFIGURE.path(), body=api.OidcSettings(**given))
    _print(await client.get(ACCESS_STATUS.path(), api.AccessStatus))
    return 0


def _print(status: api.AccessStatus) -> None:
    if (spec := status.oidc) is None:
        print("OIDC is off.")
        return
    print(f"Users sign in at {spec.issuer}, with the client ID {spec.client_id}.")
    for role in api.Role:
        print(f"  {role}: {', '.join(getattr(spec, f'{role}s')) or 'nobody'}")
    if spec.trust_email:
        print("Email addresses are accepted even if the provider has not verified them.")
    print("The provider must allow a redirect URI for each dashboard URL in use, such as")
    for host in status.addresses:
        origin = URL.build(scheme="https", host=host, port=status.port)
        print(f"  {origin}{api.OIDC_CALLBACK_PATH}")
