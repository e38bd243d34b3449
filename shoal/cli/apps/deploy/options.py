"""The options of one `shoal deploy`."""

from collections.abc import Sequence

from msgspec import Struct

from shoal.model.api.apps.canaries import CanaryOptions


class DeployOptions(Struct, frozen=True, kw_only=True):
    """Each field has the name and meaning of its command-line argument."""

    services: Sequence[str]
    domain: Sequence[str]
    email: str
    dry_run: bool
    watch: bool
    no_deps: bool
    upgrade_data: bool
    skip_data_check: bool
    remove_orphans: bool
    force_recreate: bool
    no_backup: bool
    backup_wait: int
    no_cache: bool
    pull: bool
    canary: CanaryOptions
    yes: bool
    timeout: int
    progress: str
