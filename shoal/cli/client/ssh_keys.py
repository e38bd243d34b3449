"""The key file of `-i`: its flag, its checks, and the key that is remembered for each host.

Only the file's path is saved, with the clusters. `SshLogin` tries the keys.
"""

import argparse
import os
import re
import shlex
import stat
import sys

from shoal.cli.client.endpoint import SshEndpoint, ssh_endpoint
from shoal.cli.client.saved_clusters import edit_clusters
from shoal.cli.client.selection import readable_clusters
from shoal.common.error_text import printable
from shoal.model.errors import ClusterError

_MAX_HOSTS = 5000
_READ_BY_SSH = re.compile(r'["\\]|\$\{')
"""Characters of a path that not all versions of ssh let us escape."""


def add_key_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "-i",
        "--identity-file",
        type=_key_file,
        metavar="KEY",
        help="the private SSH key to log in with; later commands use it for these hosts too",
    )


def _key_file(text: str) -> str:
    """Return the absolute path of a key that ssh can use."""
    path = os.path.abspath(os.path.expanduser(text))
    if path.endswith(".pub") and os.path.exists(path.removesuffix(".pub")):
        path = path.removesuffix(".pub")
    if reason := _why_unusable(path):
        raise argparse.ArgumentTypeError(printable(reason))
    return path


def _why_unusable(path: str) -> str:
    if _READ_BY_SSH.search(path) or not path.isprintable():
        return f"ssh cannot read the path {path!r}: rename the file, or load it with `ssh-add`"
    try:
        found = os.stat(path)
    except OSError as error:
        return f"{path}: {error.strerror}"
    if not stat.S_ISREG(found.st_mode) or not os.access(path, os.R_OK):
        return f"{path} is not a file that you can read"
    # A public key is allowed: it selects one of the agent's keys.
    if found.st_mode & 0o077 and found.st_uid == os.getuid() and not path.endswith(".pub"):
        return f"ssh ignores a key that others can access: run `chmod 600 {shlex.quote(path)}`"
    return ""


def key_options(path: str) -> list[str]:
    """Return ssh's options for a key. An agent's other keys would use up sshd's six tries.

    >>> key_options("/my keys/100%.pem")
    ['-oIdentityFile="/my keys/100%%.pem"', '-oIdentitiesOnly=yes']
    """
    return [f'-oIdentityFile="{path.replace("%", "%%")}"', "-oIdentitiesOnly=yes"]


def saved_key(endpoint: SshEndpoint) -> str:
    """Return the key of a host's last login; for a learned manager, that of another node."""
    saved = readable_clusters()
    if not saved.identity_files:
        return ""
    hosts = [endpoint]
    for cluster in saved.clusters:
        if any(node.url == endpoint.url for node in cluster.learned):
            hosts += [ssh_endpoint(node.url) for node in cluster.nodes]
    keys = (saved.identity_files.get(_host_name(host)) for host in hosts)
    return next((key for key in keys if key is not None), "")


def key_of_connection(url: str) -> str:
    """Return the key with which a client has reached its host, if it uses SSH."""
    return saved_key(ssh_endpoint(url)) if url.lower().startswith("ssh://") else ""


def save_key(endpoint: SshEndpoint, path: str) -> None:
    """Remember the key of a login that has worked; "" if the host needs none."""
    name = _host_name(endpoint)
    if readable_clusters().identity_files.get(name) == path:
        return
    try:
        with edit_clusters() as saved:
            others = [entry for entry in saved.identity_files.items() if entry[0] != name]
            saved.identity_files = dict([*others, (name, path)][-_MAX_HOSTS:])
    except ClusterError as error:
        print(
            printable(f"warning: the SSH key of {name} is not saved: {error}"), file=sys.stderr
        )


def _host_name(endpoint: SshEndpoint) -> str:
    """Leave out the user, which `~/.ssh/config` may supply in only some commands."""
    return (
        endpoint.host if endpoint.port in (None, 22) else f"[{endpoint.host}]:{endpoint.port}"
    )
