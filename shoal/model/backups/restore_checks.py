"""What a restore checks, and what it has found. An `AppRestore` can get no new field."""

from collections.abc import Mapping

from msgspec import field

from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.objects import KeyedObject


class RestoreCheck(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Belongs to the `AppRestore` with the same key and `run`.

    A restore has none if it is part of a command that deploys the app, and judges it itself.

    Attributes:
        is_partial: the user has chosen the volumes, so others may keep their present data.
        skip_data_check: files that a database would not open are only a warning.
        delete_first: the present data is deleted before the backup is read.
        clients: the full names of the services that restart after the restored ones.
        initiators: the jobs that run again before the clients, to initiate a replica set.
        servers: the services that ran before the restore, or before the failed ones that it
            follows. An exit with 0 is their failure too. Empty once the restore has succeeded.
        started: the services that the restore has restarted, which a new leader only judges.
        held_back: the services that it has stopped until their dependencies have started.
        working_urls: the app's URLs that worked when the restore began.
        failures: the services that do not work on the restored data.
        failed_on: by volume, the full names of its services that failed after this or an
            earlier restore, and that no backup has found working since.
        failed_snapshots: by volume of `failed_on`, the snapshots that those restores put there.
    """

    table = "restore-check"
    run: str
    is_partial: bool = False
    skip_data_check: bool = False
    delete_first: bool = False
    clients: tuple[str, ...] = ()
    initiators: tuple[str, ...] = ()
    servers: tuple[str, ...] = ()
    started: tuple[str, ...] = ()
    held_back: tuple[str, ...] = ()
    working_urls: tuple[str, ...] = ()
    failures: tuple[ServiceFailure, ...] = ()
    failed_on: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    failed_snapshots: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
