"""All that `shoal` can list, in a form that must be the same before and after a total loss.

Every field is compared unless it is named here, so a new field or listing is covered at once.
`tests/architecture/test_recovered_listings.py` finds the listings that these tables lack.
"""

import json
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

APP = "APP"


@dataclass(frozen=True)
class Listing:
    """A command's arguments, where `APP` repeats it for each app.

    `ignored` names the JSON fields that a recovery rightly changes, at any depth.
    `masked` is a pattern for such parts of the text.
    """

    arguments: tuple[str, ...] = ("--json",)
    ignored: str = ""
    masked: str = ""


_OF_APP = ("--app", APP, "--json")
_ANONYMOUS_NAME = r"[0-9a-f]{64}"
COMPARED = {
    "app ls": Listing(ignored="ID"),  # a newer definition has new services
    "ps": Listing((APP, "--json"), ignored="ID"),
    "history": Listing((APP, "--json")),
    "app backups": Listing((APP, "--json")),
    "env ls": Listing(_OF_APP),
    "secret ls": Listing(_OF_APP),
    "domain ls": Listing(_OF_APP, ignored="DNS NotAfter"),
    "git ls": Listing(ignored="Polled Paused", masked=r"[\d.]+(?=:\d+/hooks)"),
    "git grants": Listing(("pushed", "--json")),
    # A dump is loaded into other files, and an anonymous volume may get another name.
    "volume ls": Listing(ignored="ID Nodes Hostname CreatedAt Size", masked=_ANONYMOUS_NAME),
    # Backups are paused until the take-over, and a backup cannot have its own result.
    "backup status": Listing(
        ignored="Now DueAt NextAt Paused State Message AwaitsTakeOver Node Definitions"
        " LastAt LastLocation Added VerifiedAt RestoreTest",
        masked=_ANONYMOUS_NAME,
    ),
    "ingress status": Listing(ignored="Hosts Advice"),
    "ingress ca": Listing(()),
    "dns ls": Listing(),
    "access ls": Listing(),
    "access ca": Listing(()),
    "access oidc": Listing(()),
    "token ls": Listing(),
    "alerts ls": Listing(),
    "cluster log-driver": Listing((), masked=r"(?s)\s*These services get it.*|\s+\Z"),
    "node reboot": Listing(("--status",), masked=r"(Next|Paused): .*"),
}
NOT_COMPARED = {
    "outdated": "it shows what registries answer now, and fails for an image that is unknown",
    "status": "it sums up the other listings; the test requires that it has no problem",
    "cluster status": "it describes the nodes, which are new",
    "ingress certificates ls": "`domain ls` has the certificate of each domain",
    "node ls": "the nodes are new",
    "node label": "labels belong to nodes; test_cluster_from_backup.py covers their return",
    "upgrade status": "it lists the nodes' versions",
    "audit": "the recovery adds entries, and the nodes' own logs are lost with them",
    "top": "it measures the new nodes",
    "df": "it measures the new nodes' disks; `volume ls` compares the volumes",
    "doctor": "it checks one host",
    "cluster ls": "it lists what the laptop has saved",
    "sandbox ls": "it lists this machine's sandboxes",
    "app backup-files": "it reads only the destination, whose backups `app backups` compares",
    "logs": "they are lost with the nodes",
    "deploy": "it changes an app",
    "update": "it changes an app",
    "rollback": "it changes an app",
    "scale": "it changes an app",
    "env set": "it changes an app",
    "env unset": "it changes an app",
    "env import": "it changes an app",
    "env apply": "it changes an app",
    "secret set": "it changes an app",
    "secret rm": "it changes an app",
    "run": "it runs a command",
    "sandbox up": "it creates a sandbox",
    "token create": "it creates a token",
    "dashboard": "it creates a sign-in link",
}


def read_listings(shoal: Callable[..., str], apps: Iterable[str]) -> dict[str, Any]:
    """Return each command's comparable output. `shoal` runs one, and returns what it prints."""
    found = {}
    for command, listing in COMPARED.items():
        for app in apps if APP in listing.arguments else ("",):
            words = *command.split(), *(app if w == APP else w for w in listing.arguments)
            output = shoal(*words)
            output = re.sub(listing.masked, "", output) if listing.masked else output
            is_json = "--json" in words and output[:1] in "[{"
            found[" ".join(words)] = (
                _without(json.loads(output), listing.ignored.split()) if is_json else output
            )
    return found


def _without(value: Any, ignored: list[str]) -> Any:
    """Lists are sorted, because some are in the order of nodes or IDs."""
    if isinstance(value, dict):
        return {k: _without(v, ignored) for k, v in value.items() if k not in ignored}
    if isinstance(value, list):
        return sorted((_without(item, ignored) for item in value), key=json.dumps)
    return value
