"""`shoal git add` and `shoal git rm`."""

import argparse
import os
from functools import partial

from shoal.cli.apps.app_selection import app_name
from shoal.cli.apps.progress.display import say_lines
from shoal.cli.apps.targets import named_app
from shoal.cli.client.api import Client
from shoal.cli.git.deploys import await_result, polled_branch, report
from shoal.cli.git.listing import print_settings
from shoal.cli.ingress.certificates import read_pem_files
from shoal.cli.secret_input import read_secret
from shoal.common.error_text import printable
from shoal.model.api.apps.git_sources import SourceRequest, SourceStatus
from shoal.model.api.routes.git_routes import SOURCE_REMOVE, SOURCE_SET
from shoal.model.errors import InvalidArgument
from shoal.model.formats.utf8 import decode_file
from shoal.model.git.forges import login_advice
from shoal.model.git.reviews import DEFAULT_LIMIT

_NONE = "none"
_MAX_KEY_BYTES = 64 << 10


def add_settings(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add_list = partial(add, action="append")
    add("app", type=app_name, metavar="APP", help="the app, which need not exist yet")
    add("url", metavar="URL", help="USER@HOST:PATH, ssh://USER@HOST:PORT/PATH or https://...")
    add("--branch", help="default: the repository's default branch")
    add("--path", help="the project's directory in the repository")
    add_list("-f", "--file", metavar="PATH", help="a compose file in it; several are merged")
    add_list("--profile", help="enable the services of this profile")
    add_list("--domain", metavar="[SERVICE=]DOMAIN", help="serve the app at https://DOMAIN")
    add("--email", default="", help="get certificates from Let's Encrypt and accept its terms")
    add_list("--review", metavar="PATTERN", help="give each matching branch a review app")
    add("--review-domain", metavar="DOMAIN", help="serve review apps one label below it")
    add("--review-limit", type=int, metavar="N", help=f"at most N (default: {DEFAULT_LIMIT})")
    add("--refresh", metavar="SCHEDULE", help="follow moved image tags, such as @weekly")
    add("--host-key", default="", help="SSH: the server's fingerprint, public key, or its file")
    add("--username", help="HTTPS: the user whose token it is")
    add(
        "--token-stdin",
        "--password-stdin",
        action="store_true",
        help="HTTPS: read an access token from standard input, or ask for it",
    )
    add("--ca", metavar="FILE", help="HTTPS: also trust this CA")
    add("-d", "--detach", action="store_true", help="do not wait for the deploy")
    parser.epilog = f"'{_NONE}' clears --file, --profile, --review, --refresh and --ca."


async def add(client: Client, arguments: argparse.Namespace) -> int:
    app, request = arguments.app, _request(arguments)
    source = await client.call("PUT", SOURCE_SET.path(app=app), SourceStatus, body=request)
    print_settings(source)
    print(flush=True)
    if source.is_denied and source.deploy_key:
        say_lines(source.error)
        print(
            f"Nothing is deployed from {printable(source.url)} yet: the server does not accept"
            " the deploy key, or has no such repository.\nAdd the key, then run"
            f" `shoal git sync {app}` or wait for the next poll.\n{login_advice(source.url)}"
        )
        return 0
    head = polled_branch(source, "")
    if arguments.detach:
        print(f"Not waiting for the deploy: see `shoal git logs {app} --follow`.")
        return 0
    return report(await await_result(client, app, "", head))


def _request(arguments: argparse.Namespace) -> SourceRequest:
    if arguments.token_stdin and arguments.ca == "-":
        raise InvalidArgument("only one of --token-stdin and --ca can read standard input")
    ca = _setting(arguments.ca)
    return SourceRequest(
        url=arguments.url,
        branch=arguments.branch,
        path=arguments.path,
        files=_settings(arguments.file),
        profiles=_settings(arguments.profile),
        domains=arguments.domain and tuple(arguments.domain),
        email=arguments.email,
        review=_settings(arguments.review),
        review_domain=arguments.review_domain,
        review_limit=arguments.review_limit,
        refresh=_setting(arguments.refresh),
        host_key=_host_key(arguments.host_key),
        username=arguments.username,
        ca=ca and read_pem_files([ca]),
        token=read_secret("token") if arguments.token_stdin else None,
    )


def _host_key(value: str) -> str:
    """Return the text of `--host-key`, or that of the file which it names."""
    if not os.path.exists(path := os.path.expanduser(value)):
        return value
    try:
        with open(path, "rb") as file:
            content = file.read(_MAX_KEY_BYTES + 1)
    except OSError as error:
        raise InvalidArgument(f"--host-key: cannot read {value}: {error.strerror}") from error
    text = decode_file(content, value, errors="replace")
    # An empty value would trust any key.
    if len(content) > _MAX_KEY_BYTES or "PRIVATE KEY" in text or not text.strip():
        raise InvalidArgument(
            f"--host-key: {value} must hold the server's public keys or fingerprints, in at"
            f" most {_MAX_KEY_BYTES >> 10} KiB"
        )
    return text


def _setting(value: str | None) -> str | None:
    return "" if value == _NONE else value


def _settings(values: list[str] | None) -> tuple[str, ...] | None:
    return None if values is None else tuple(filter(_setting, values))


async def remove(client: Client, arguments: argparse.Namespace) -> int:
    app = await named_app(client, arguments, arguments.app)
    source = await client.call("DELETE", SOURCE_REMOVE.path(app=app), SourceStatus)
    print(f"{app} is no longer deployed from {printable(source.url)}; the app itself stays.")
    for notice in source.notices:
        print(printable(notice))
    return 0
