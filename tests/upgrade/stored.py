"""A version's stored records; run with its Python: `stored.py write`, or `rewrite`.

`write` prints fully populated records of every kind, in enough variants to cover each enum
member and value type. `rewrite` decodes such records as that version would, and prints them
encoded again; with `--keep-unknown`, it keeps unknown fields as a manager does.
Lines of both are `KIND RECORD`.
"""

import importlib
import sys
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec
from msgspec import inspect

import shoal
from manager.store.codec import encode, encode_object
from manager.store.memory import _PARTS
from shoal.model.objects import StoredObject

VARIANTS = 16

FILES = (
    "agent.engine.execs:ExecCreate",
    "agent.engine.networks.local_networks:UserNetwork",
    "agent.engine.records:Record",
    "agent.logs.forwarding.forwarder:Position",
    "agent.images.on_disk.catalog:_File",
    "agent.images.on_disk.layers:Unpacked",
    "agent.cluster.tasks.task_journal:Entry",
    "agent.runtime.oci.runtime:_State",
    "agent.volumes.local_driver:Volume",
    "manager.ca.cluster_secrets:ClusterSecrets",
    "manager.store.election:Candidate",
    "shoal.common.cluster.advertise:Advertised",
    "shoal.supervisor.desired_processes:DesiredProcesses",
)
"""The structs of files on a host's disk, of encrypted values and of the leader key."""

SINCE_SECOND = (
    "agent.build.builder.cache.mounts:_Record",
    "agent.engine.tasks.lifecycle_hooks:_Progress",
    "agent.images.trust.image_trust:Evidence",
    "agent.plugins.managed.lifecycle:PluginRecord",
    "agent.plugins.volume_records:PluginVolume",
    "agent.disk.state_files:_PendingRecord",
    "manager.monitoring.alerts.delivery:ChannelSpec",
    "manager.monitoring.alerts.local_copy:LastKnown",
    "manager.apps.history.stored_compose_files:WrittenProject",
    "manager.audit.stored_log:Entry",
    "manager.backup.cluster.files:Credentials",
    "manager.backup.cluster.snapshot:Header",
    "manager.backup.cluster.snapshot:Record",
    "shoal.common.host.release_files:LastStart",
    "shoal.common.host.release_files:MemberFormat",
    "shoal.common.host.restore_request:HostState",
)
"""The same for the files, sealed values and log entries that version 0.2.0 added."""

SINCE_THIRD = (
    "agent.replication.qemu.daemons:Endpoint",
    "agent.replication.qemu.launcher:ProcessID",
    "agent.replication.state_store:SavedState",
    "agent.volumes.placeholders:Placeholder",
    "agent.volumes.records:OutdatedVolume",
    "agent.volumes.seeding.record_file:Seed",
    "agent.volumes.seeding.record_file:Summary",
    "manager.apps.history.source_history:_Record",
    "manager.apps.history.settings:Settings",
    "shoal.cli.client.saved_clusters:SavedClusters",
    "shoal.cli.migrate.progress:Progress",
    "shoal.common.host.mesh_file:MeshMembership",
    "shoal.model.access.token_format:Token",
)
"""The same for version 0.3.0, with what it keeps on a user's machine."""

SINCE_FOURTH = (
    "agent.floating_ip.state:State",
    "manager.backup.definitions.definition:AppDefinition",
    "manager.automation.git.credentials:Credentials",
    "shoal.cli.apps.deploy.last_cluster:_Folders",
    "shoal.model.ingress.floating_ip:FloatingPlan",
)
"""The same for version 0.4.0, with what it writes into backups and into its own configs."""

SINCE_FIFTH = (
    "agent.volumes.written_files:Content",
    "manager.nodes.membership.integrity.repair:_Record",
    "shoal.common.host.spare_copies:_Spare",
    "shoal.model.api.host_problems:HostProblem",
    "shoal.model.assignment:Stamp",
    "shoal.model.node_identity:Machine",
)
"""The same for version 0.5.0. The sealed logins of a git source are a mapping, not a struct."""

SINCE_SIXTH = ("shoal.common.dns.zone_file:_Content",)
"""The same for version 0.6.0. The users of a volume are a mapping, not a struct."""

SINCE_SEVENTH = ("shoal.model.logs.search:TaskOwner",)
"""The same for version 0.7.0, which seals no new kind of value. 0.8.0 adds neither."""

ADDED_IN = {
    (0, 1): FILES,
    (0, 2): SINCE_SECOND,
    (0, 3): SINCE_THIRD,
    (0, 4): SINCE_FOURTH,
    (0, 5): SINCE_FIFTH,
    (0, 6): SINCE_SIXTH,
    (0, 7): SINCE_SEVENTH,
}

FORMER_MODULES = {
    "agent.build.builder.cache.mounts": "agent.build.builder.cache_mounts",
    "agent.build.builder.cache_mounts": "agent.building.cache_mounts",
    "agent.cluster.tasks.task_journal": "agent.cluster.journal",
    "agent.disk.state_files": "agent.state_files",
    "agent.engine.networks.local_networks": "agent.engine.local_networks",
    "agent.engine.tasks.lifecycle_hooks": "agent.engine.lifecycle_hooks",
    "agent.images.on_disk.catalog": "agent.images.catalog",
    "agent.images.on_disk.layers": "agent.images.layers",
    "agent.logs.forwarding.forwarder": "agent.forwarding.forwarder",
    "agent.volumes.local_driver": "agent.volumes",
    "manager.apps.history.settings": "manager.apps.records.settings",
    "manager.apps.history.source_history": "manager.apps.records.source_history",
    "manager.apps.history.stored_compose_files": "manager.apps.records.stored_compose_files",
    "manager.apps.records.settings": "manager.apps.settings.stored",
    "manager.apps.records.source_history": "manager.apps.settings.source_history",
    "manager.apps.records.stored_compose_files": "manager.apps.stored_compose_files",
    "manager.apps.stored_compose_files": "manager.apps.kept_files",
    "manager.automation.git.credentials": "manager.git.credentials",
    "manager.backup.cluster.files": "manager.backup.files",
    "manager.backup.cluster.snapshot": "manager.backup.snapshot",
    "manager.backup.definitions.definition": "manager.backup.apps.definition",
    "manager.monitoring.alerts.delivery": "manager.alerts.delivery",
    "manager.monitoring.alerts.local_copy": "manager.alerts.local_copy",
    "manager.nodes.membership.integrity.repair": "manager.membership.integrity.repair",
    "shoal.cli.apps.deploy.last_cluster": "shoal.cli.apps.last_cluster",
    "shoal.common.cluster.advertise": "shoal.common.advertise",
    "shoal.common.host.release_files": "shoal.common.release_files",
    "shoal.common.host.restore_request": "shoal.common.restore_request",
}
"""Where the release before has each of these modules."""

FORMER_NAMES = {
    "agent.cluster.journal:Entry": "agent.journal:Entry",
    "agent.engine.local_networks:UserNetwork": "agent.engine.networks:UserNetwork",
    "manager.ca.cluster_secrets:ClusterSecrets": "manager.ca.sealed:ClusterSecrets",
    "shoal.supervisor.desired_processes:DesiredProcesses": "shoal.host.roles:Roles",
}
"""Names of these structs in earlier versions, where they differ."""


STORE = "shoal/"
"""The prefix of kinds in the cluster's store; the other kinds are from `FILES`."""


def kinds() -> Mapping[str, Any]:
    """Return every stored type by name."""
    found = {f"{STORE}{table}": kind for table, kind in _PARTS.items()}
    series = tuple(map(int, shoal.__version__.split(".")[:2]))
    files = [name for since, names in ADDED_IN.items() if since <= series for name in names]
    return found | {name: _struct(name) for name in files}


def _struct(name: str) -> Any:
    """Return the struct with this name, or with its former name."""
    module, _, struct = name.partition(":")
    try:
        return getattr(importlib.import_module(module), struct)
    except (ModuleNotFoundError, AttributeError):
        return _struct(FORMER_NAMES.get(name) or f"{FORMER_MODULES[module]}:{struct}")


def write() -> Iterator[tuple[str, bytes]]:
    for name, kind in kinds().items():
        for variant in range(VARIANTS):
            value = msgspec.convert(filled(inspect.type_info(kind), variant), kind)
            yield name, _record(value)


def rewrite(lines: Iterator[bytes], *, keeps_unknown: bool) -> Iterator[tuple[str, bytes]]:
    known = kinds()
    for line in lines:
        name, _, record = line.partition(b" ")
        if (kind := known.get(name.decode())) is None:
            continue
        try:
            rewritten = _record(msgspec.json.decode(record, type=kind))
        except msgspec.ValidationError as error:
            sys.exit(f"{name.decode()} cannot be read: {error}: {record.decode()}")
        if keeps_unknown and name.decode().startswith(STORE):
            unknown_fields = importlib.import_module("manager.store.unknown_fields")
            rewritten = unknown_fields.with_unknown_fields(record, rewritten, kind)
        yield name.decode(), rewritten


def _record(value: Any) -> bytes:
    return encode_object(value) if isinstance(value, StoredObject) else encode(value)


def filled(kind: inspect.Type, variant: int, inside: tuple[type, ...] = ()) -> Any:
    """Return a sample JSON value of this type; None for a recursive struct."""
    match kind:
        case inspect.StructType():
            if kind.cls in inside:
                return None
            within = (*inside, kind.cls)
            return {
                field.encode_name: filled(field.type, variant, within) for field in kind.fields
            }
        case inspect.UnionType():
            kinds = [
                member for member in kind.types if not isinstance(member, inspect.NoneType)
            ]
            return filled(kinds[variant % len(kinds)], variant, inside)
        case inspect.DictType():
            key = filled(kind.key_type, variant, inside)
            return {key: filled(kind.value_type, variant, inside)}
        case inspect.CollectionType():
            return [filled(kind.item_type, variant, inside)]
        case inspect.TupleType():
            return [filled(item, variant, inside) for item in kind.item_types]
        case inspect.EnumType():
            members = list(kind.cls)
            return members[variant % len(members)].value
        case inspect.LiteralType():
            return kind.values[variant % len(kind.values)]
        case _:
            return _PLAIN[type(kind)](variant)


_PLAIN: Mapping[type[inspect.Type], Callable[[int], Any]] = {
    inspect.AnyType: lambda _: "text",
    inspect.BoolType: lambda variant: variant % 2 == 0,
    inspect.BytesType: lambda _: "Ynl0ZXM=",
    inspect.DateTimeType: lambda _: "2026-01-02T03:04:05Z",
    inspect.FloatType: lambda variant: 7.5 + variant,
    inspect.IntType: lambda variant: 7 + variant,
    inspect.StrType: lambda _: "text",
}


if __name__ == "__main__":
    lines, keeps = iter(sys.stdin.buffer), "--keep-unknown" in sys.argv
    told = write() if sys.argv[1] == "write" else rewrite(lines, keeps_unknown=keeps)
    for name, record in told:
        sys.stdout.buffer.write(name.encode() + b" " + record + b"\n")
