"""What another image does to a database's files, or needs afterwards, and the advice. Pure."""

from manager.apps.plan.databases.comparison import Comparison, Versions
from manager.apps.plan.databases.findings import Effect, Transition
from manager.apps.plan.databases.sites import Site
from manager.state.database_servers import AUTO_UPGRADE, TAG_SUFFIXES, Product, Server
from shoal.model.apps.versions import app_of, short_name
from shoal.model.spec.service import ServiceSpec

_NEW_SERIES = {
    Product.MARIADB: (
        "which converts the files for good. Stored routines and their dumps may fail until the"
        f" system tables are upgraded too: set {AUTO_UPGRADE}=1 for the official image, or run"
        " mariadb-upgrade afterwards"
    ),
    Product.MYSQL: (
        "which converts the files for good. Upgrade step by step, and skip no LTS series, such"
        " as 8.0 or 8.4"
    ),
    Product.MONGODB: (
        "which starts only if the data's featureCompatibilityVersion is that of the series"
        " before it. Skip no major version, and run setFeatureCompatibilityVersion after each"
        " step, which converts the files for good"
    ),
}
_RECORDS_COLLATION_SINCE = "15"
# ALTER DATABASE ... REFRESH COLLATION VERSION takes one database, and fails to and from Alpine.
_REFRESH = (
    "UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid)"
    " WHERE datallowconn"
)


def series_transition(
    spec: ServiceSpec, comparison: Comparison, *, is_rollback: bool
) -> Transition | None:
    """Return the change of MariaDB, MySQL or MongoDB to an older version or a newer series."""
    old, new, way_back = comparison.predecessor, comparison.new, _way_back(spec, comparison)
    if change := comparison.apparent_change():
        advice = way_back if is_rollback else "Keep the image, or load a dump into a new volume"
        text = f"it goes {change}, which may refuse or damage the existing files. {advice}"
        return _transition(comparison, Effect.RISK, text)
    if old is None or old.product is not new.product or not old.is_older_than(new.series):
        return None
    if new.upgrades:
        return _conversion(spec, comparison, old.series)
    change = f"from {new.product} {old.series} to {new.series}"
    text = f"it goes {change}, {_NEW_SERIES[new.product]}. {way_back}"
    return _transition(comparison, Effect.RISK, text)


def postgres_transition(
    spec: ServiceSpec, comparison: Comparison, versions: Versions
) -> Transition | None:
    """Return what happens to files that the new PostgreSQL does open."""
    old, new, major = comparison.predecessor, comparison.new, comparison.files_major(versions)
    if new.upgrades and major and new.version not in ("", major):
        return _conversion(spec, comparison, major)  # pgautoupgrade also rebuilds the indexes
    if old is None or not (old.system and new.system) or old.system == new.system:
        return None
    keep = f"Keep an image of {old.system}"
    if suffix := TAG_SUFFIXES.get(old.system):
        keep += f" (of the official image, a tag that ends in -{suffix})"
    text = (
        f"PostgreSQL goes from {old.system} to {new.system}, which may sort text differently."
        " Queries can then miss rows, and unique indexes can accept duplicates."
        f" {keep}, or rebuild the indexes right after the change, which blocks writes:"
        f" `shoal exec {app_of(spec.labels)}/{short_name(spec)} sh -c '{_reindex(new)}'`"
    )
    return _transition(comparison, Effect.RISK, text)


def unread_transition(
    service: str, site: Site, old: Server | None, new: Server | None, *, is_new_read: bool
) -> Transition | None:
    """Return the risk of another image for a database, if one of the two could not be read.

    `old` and `new` may come from the tags alone, which can tell enough.
    """
    unread, other = (old, new) if is_new_read else (new, old)
    known, before = unread or other, site.old
    if known is None or not known.is_started or before is None:
        return None
    adopted = {place.source for place in site.new.adopted.values()}
    kept = (before.sources & site.new.sources) | adopted
    if not kept or before.container.image == site.new.container.image:
        return None
    if unread is not None and _tells_enough(unread, other):
        return None
    text = (
        f"Shoal could not read the {'running' if is_new_read else 'new'} image, so it cannot"
        f" tell whether the new one suits the files of {known.product}. Try again when node"
        f" {site.node.hostname} and the registry respond, or back up the data first"
    )
    return Transition(service=service, sources=frozenset(kept), effect=Effect.RISK, text=text)


def _tells_enough(of_tag: Server, other: Server | None) -> bool:
    if of_tag.product is not Product.POSTGRES:
        return "." in of_tag.version
    has_unknown_base = other is not None and other.is_read and not other.system
    return bool(of_tag.version and (of_tag.system or has_unknown_base))


def _reindex(server: Server) -> str:
    script = 'export PGUSER="${POSTGRES_USER:-postgres}"; reindexdb --all'
    if server.is_older_than(_RECORDS_COLLATION_SINCE):
        return script
    return f'{script} && psql -d template1 -c "{_REFRESH}"'


def _conversion(spec: ServiceSpec, comparison: Comparison, earlier: str) -> Transition:
    new = comparison.new
    text = (
        f"its image converts the files from {new.product} {earlier} to {new.series} in place,"
        f" and keeps no copy of them. {_way_back(spec, comparison)}"
    )
    return _transition(comparison, Effect.CONVERSION, text)


def _way_back(spec: ServiceSpec, comparison: Comparison) -> str:
    if not any(place.type == "volume" for place in comparison.data_places):
        return "No rollback restores a host path, so the way back needs your own dump or copy"
    return (
        f"The way back is `shoal rollback {app_of(spec.labels)} --with-data`, which needs a"
        " backup from before the update, and gives up all later writes"
    )


def _transition(comparison: Comparison, effect: Effect, text: str) -> Transition:
    sources = frozenset(place.source for place in comparison.data_places)
    return Transition(service=comparison.service, sources=sources, effect=effect, text=text)
