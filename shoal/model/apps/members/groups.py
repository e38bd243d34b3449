"""Recognizes the services of an app that are members of one cluster, such as etcd's. Pure.

Members have one image repository and one role. Two of them are linked if one names the other
as a peer, or if they have like names and the same cluster setting. A mere name is not enough:
through a shared `env_file`, unrelated services name each other too.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from shoal.model.apps.members.label import NO_GROUP, declared_group
from shoal.model.apps.members.settings import (
    Mention,
    Setting,
    config_setting,
    host_names,
    mentions_in,
    settings_of,
)
from shoal.model.apps.versions import short_name
from shoal.model.defaults import image_of, is_global, is_job, mounts_in
from shoal.model.host_paths import bind_source, concurrent_tasks
from shoal.model.sidecars import is_sidecar
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.stack_labels import IMAGE_LABEL
from shoal.model.volumes.data_mounts import is_data_path

_RANKS = "primary|secondary|master|slave|replica|standby|leader|follower|arbiter|seed|source"
_ORDINAL = re.compile(rf"[a-z]|one|two|three|four|five|node|{_RANKS}")
_AS_SOURCE = re.compile(r"replicaof|slaveof|replicate.from|basebackup|primary_conninfo")
_AS_PEER = re.compile(
    r"join|(?<!db:)seed|peer|cluster|routes|gcomm|quorum|voters|members|partner|(?<![a-z])k?raft"
    r"|gossip|ensemble"
)
_AS_LEADER = re.compile(r"master|primary|leader|replicat|upstream")
_AS_OWN_ADDRESS = re.compile(r"advertis|connect_address|broadcast")
_FOLLOWS = re.compile(r"(?<![a-z])(replica|slave|standby|secondary)(?![a-z])")
_SETS_UP = re.compile(r"initiate|cluster\W+create|add_?node|join_cluster|addinstance")
_STANDS_ALONE = re.compile(r"single-node|rs\.initiate")
_HELPER = re.compile(r"init|setup|creat|migrat|backup|client|(\b|_)(cli|tools?)(\b|_)")
_CLUSTER_SETTING = re.compile(
    r"(replset(?:name)?|replica_set_(?:name|key)|patroni_scope|^scope|erlang_cookie|setcookie"
    r"|cluster[._-]?(?:name|id|token)|cluster[_-]enabled(?=\W+yes)|zookeeper[._]connect"
    r"|replication_group_name)[\"']?[ \t=:]++[\"']?([^\s\"']+)",
    re.MULTILINE,
)
_MAX_MENTIONS = 100
"""For each setting. The leader derives groups too, so no file may take long."""
_SENTINEL = "sentinel"


class MemberGroup(NamedTuple):
    """Two or more services that form a cluster.

    Attributes:
        services: their full names, sorted.
        is_declared: `x-shoal-cluster` names the group, for at least one of them.
    """

    name: str
    services: tuple[str, ...]
    is_declared: bool = False

    @property
    def majority(self) -> int:
        return len(self.services) // 2 + 1


def member_groups(
    specs: Iterable[ServiceSpec], configs: Mapping[str, bytes]
) -> tuple[MemberGroup, ...]:
    """Return the member groups among all services of one app.

    `configs` has the contents of the configs that they mount, by name.
    """
    specs = sorted(specs, key=lambda spec: spec.name)
    declared = defaultdict[str, list[str]](list)
    alike = defaultdict[tuple[str, str], list[ServiceSpec]](list)
    for spec in specs:
        if (name := declared_group(spec.labels)) == NO_GROUP or not can_be_member(spec):
            continue
        if name:
            declared[name].append(spec.name)
        elif concurrent_tasks(spec) <= 1 and not is_sidecar(spec):
            alike[_program(spec), _role(spec)].append(spec)
    found: dict[str, list[str]] = {}
    if any(len(candidates) > 1 for candidates in alike.values()):
        app = _App(specs, configs)
        for (program, role), candidates in alike.items():
            for members in _Candidates(app, candidates, role).groups():
                name = _group_name(members, role or program, found)
                found[name] = [member.name for member in members]
    groups = (
        MemberGroup(
            name, tuple(sorted(found.get(name, []) + declared.get(name, []))), name in declared
        )
        for name in sorted({*found, *declared})
    )
    return tuple(group for group in groups if len(group.services) > 1)


def certain_members(group: MemberGroup, specs: Mapping[str, ServiceSpec]) -> list[str]:
    """Return those that are declared or have a namesake; others may be roles of a web app."""
    stems = Counter(stem(specs[name]) for name in group.services)
    return [n for n in group.services if group.is_declared or stems[stem(specs[n])] > 1]


def can_be_member(spec: ServiceSpec) -> bool:
    return not (is_job(spec) or is_global(spec))


def stem(spec: ServiceSpec) -> str:
    """Return a name without number or rank: `pg` for `pg2`, `pg-b` and `pg-replica`."""
    words = re.findall("[a-z]+", short_name(spec).lower())
    return "-".join(word for word in words if not _ORDINAL.fullmatch(word))


def _program(spec: ServiceSpec) -> str:
    """Return the image's repository. One that is built for each service is named after it."""
    image = (spec.labels.get(IMAGE_LABEL) or image_of(spec)).partition("@")[0]
    path, _, last = image.rpartition("/")
    last, key = last.partition(":")[0], short_name(spec).lower()
    if last.endswith(key) and (not path or last != key):
        last = last.removesuffix(key) + stem(spec)
    return f"{path}/{last}".removeprefix("docker.io/").removeprefix("library/").strip("/")


def _role(spec: ServiceSpec) -> str:
    """Return the role of those who vote among themselves, but have the image of the others."""
    container = spec.task_template.container_spec or ContainerSpec()
    command = " ".join((*container.command, *container.args))
    if _SENTINEL in f"{short_name(spec)} {_program(spec)}".lower() or re.search(
        r"-sentinel(\s|$)", command
    ):
        return _SENTINEL
    is_controller = any(entry.endswith("PROCESS_ROLES=controller") for entry in container.env)
    return "controller" if is_controller else ""


def _group_name(members: Sequence[ServiceSpec], fallback: str, taken: Iterable[str]) -> str:
    stems = {stem(member) for member in members}
    name = (stems.pop() if len(stems) == 1 else "") or fallback.rpartition("/")[2]
    return short_name(members[0]).lower() if name in taken else name


def _written(spec: ServiceSpec) -> set[tuple[str, str]]:
    """Return the volumes and host directories that a service writes to, with their subpaths."""
    return {
        (mount.source, mount.volume_options.subpath if mount.volume_options else "")
        for mount in mounts_in(spec)
        if mount.source and not mount.read_only
        if mount.type == "volume" or is_data_path(bind_source(mount) or "/")
    }


class _App:
    """The settings of all services, and whom they name."""

    def __init__(self, specs: Sequence[ServiceSpec], configs: Mapping[str, bytes]) -> None:
        read = {name: config_setting(data) for name, data in configs.items()}
        self.settings = {spec.name: settings_of(spec, read) for spec in specs}
        self._found: dict[tuple[Setting, re.Pattern[str]], list[object]] = {}
        owners = defaultdict[str, list[str]](list)
        for spec in specs:
            for name in host_names(spec):
                owners[name].append(spec.name)
        distinct = {setting for own in self.settings.values() for setting in own}
        self.mentions = {
            setting: list(islice(mentions_in(setting, owners), _MAX_MENTIONS))
            for setting in distinct
        }
        self.setups = {
            setting: named
            for setting, named in self.mentions.items()
            if len(named) > 1 and _SETS_UP.search(setting.text)
        }

    def named_by(self, service: str) -> Iterator[Mention]:
        for setting in self.settings[service]:
            yield from self.mentions[setting]

    def says(self, service: str, pattern: re.Pattern[str]) -> list[object]:
        """Return the matches in a service's settings. Shared settings are searched once."""
        for setting in self.settings[service]:
            if (setting, pattern) not in self._found:
                found = pattern.findall("=".join(filter(None, setting)))
                self._found[setting, pattern] = found[:_MAX_MENTIONS]
        return [one for own in self.settings[service] for one in self._found[own, pattern]]


class _Candidates:
    """Services with one image and role, which links merge into groups."""

    def __init__(self, app: _App, specs: Sequence[ServiceSpec], role: str) -> None:
        self._app = app
        self._role = role
        self._written = {spec.name: _written(spec) for spec in specs}
        users = Counter(place for places in self._written.values() for place in places)
        self._with_data = {
            name for name, places in self._written.items() if any(users[p] == 1 for p in places)
        }
        self._specs = {
            spec.name: spec
            for spec in specs
            if spec.name in self._with_data or not _HELPER.search(short_name(spec).lower())
        }
        self._stems = {name: stem(spec) for name, spec in self._specs.items()}
        self._groups = {name: {name} for name in self._specs}
        self._replicated = {
            self._stems[name]
            for name in self._with_data
            if _FOLLOWS.search(short_name(self._specs[name]).lower())
        }

    def groups(self) -> list[list[ServiceSpec]]:
        by_sign = defaultdict[tuple[str, object], list[str]](list)
        for name in self._specs:
            for sign in self._signs(name):
                by_sign[self._stems[name], sign].append(name)
        for first, *others in by_sign.values():
            for other in others:
                self._link(first, other)
        pairs = [(name, peer) for name in self._specs for peer in sorted(self._peers(name))]
        for name, peer in pairs:
            if self._stems[name] == self._stems[peer]:
                self._link(name, peer)
        named = {peer for _, peer in pairs}
        complete = {name for name, group in self._groups.items() if len(group) > 2}
        for name, peer in pairs:
            # Clients, such as Consul's agents, join too, but nobody names them.
            if peer not in complete or name in self._with_data or name in named:
                self._link(name, peer)
        groups = {tuple(sorted(group)) for group in self._groups.values() if len(group) > 1}
        return [[self._specs[name] for name in group] for group in sorted(groups)]

    def _link(self, one: str, other: str) -> None:
        if self._groups[one] is self._groups[other]:
            return
        if self._written[one] & self._written[other] and not {one, other} <= self._with_data:
            return  # they work on the same data
        merged = self._groups[one] | self._groups[other]
        self._groups.update(dict.fromkeys(merged, merged))

    def _signs(self, name: str) -> Iterator[object]:
        """Yield the signs of a cluster, which link the namesakes that share one."""
        app = self._app
        if self._role:
            yield self._role
        if name in self._with_data and self._stems[name] in self._replicated:
            yield _FOLLOWS  # a script or the user may have set up the replication
        mentions = list(app.named_by(name))
        others = frozenset(mention.service for mention in mentions) - {name}
        if others or not app.says(name, _STANDS_ALONE):
            yield from app.says(name, _CLUSTER_SETTING)
        is_announced = any(
            m.service == name and m.has_port and _AS_OWN_ADDRESS.search(m.context)
            for m in mentions
        )
        if is_announced and others:
            yield others  # they find each other through the same coordinators
        for setting, named in app.setups.items():
            if any(mention.service == name for mention in named):
                yield setting

    def _peers(self, name: str) -> set[str]:
        """Return the candidates that a service names as its peers or as its primary."""
        found = set[str]()
        for setting in self._app.settings[name]:
            mentions = [m for m in self._app.mentions[setting] if m.service in self._specs]
            is_list = len({mention.service for mention in mentions}) > 1
            for mention in mentions:
                if mention.service not in found and self._is_peer(
                    name, setting, mention, is_list
                ):
                    found.add(mention.service)
        return found - {name}

    def _is_peer(self, name: str, setting: Setting, mention: Mention, is_list: bool) -> bool:
        other = mention.service
        if _AS_SOURCE.search(mention.context) or _AS_PEER.search(mention.context):
            return True
        have_data = {name, other} <= self._with_data
        is_shared = setting in self._app.settings[other]
        if self._stems[name] == self._stems[other] and (
            is_list or (have_data and not is_shared)
        ):
            return True
        if is_list and have_data and setting.key and mention.has_port:
            return True
        if is_shared or not _AS_LEADER.search(mention.context):
            return False
        # A "master" may also be another part of the program, as with SeaweedFS or Spark.
        follows = _FOLLOWS.search(name.lower()) or self._app.says(name, _FOLLOWS)
        return bool(follows) or (have_data and "primary" in mention.context)
