"""Compares a zone's records with what the cluster wants there, and plans the edits. Pure.

The TXT set `_shoal.<zone>` has an entry for each name and each challenge, with its cluster.
Only what it lists for this cluster is edited. An entry is written before its records and
deleted after them, so a provider without transactions may fail between any two edits.
"""

import shlex
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from shoal.model.formats.addresses import family_of
from shoal.model.formats.numbers import parse_integer
from shoal.model.stored_causes import Why

OWNERS = "_shoal"
_ADDRESS_KINDS = ("A", "AAAA")
_ANSWERS = (*_ADDRESS_KINDS, "CNAME")


class RecordSet(Struct, frozen=True):
    """The records of one name and type. `ttl` is 0 where the provider chooses it."""

    name: str
    kind: str
    values: tuple[str, ...]
    ttl: int = 0


class Edit(Struct, frozen=True):
    """Replaces a set's values; without `old` it creates the set, without `new` deletes it.

    Attributes:
        is_independent: it need not wait for the independent edits of other names.
    """

    name: str
    kind: str
    old: tuple[str, ...]
    new: tuple[str, ...]
    is_independent: bool = False

    @property
    def added(self) -> tuple[str, ...]:
        return tuple(value for value in self.new if value not in self.old)

    @property
    def removed(self) -> tuple[str, ...]:
        return tuple(value for value in self.old if value not in self.new)


class WishedName(Struct, frozen=True, kw_only=True):
    """A name of `DnsZone`.

    Attributes:
        addresses: none leaves the records as they are.
        published: what this cluster last wrote; identifies the records if their entry is lost.
    """

    name: str
    addresses: tuple[str, ...] = ()
    published: tuple[str, ...] = ()
    takes_over: bool = False
    is_removed: bool = False


class Wish(Struct, frozen=True, kw_only=True):
    """What a cluster wants in a zone. `challenges` has the domain of each DNS-01 value."""

    zone: str
    cluster: str
    incarnation: int
    names: tuple[WishedName, ...] = ()
    challenges: Mapping[str, str] = {}


class _Entry(Struct, frozen=True):
    """A value of the owner set. `role` is `name`, `challenge` or `stand-in`."""

    role: str
    name: str
    cluster: str
    incarnation: int
    value: str = ""

    @property
    def text(self) -> str:
        text = f"{self.role}={self.name} cluster={self.cluster} incarnation={self.incarnation}"
        return f"{text} value={self.value}" if self.value else text


def _parse_entry(text: str) -> _Entry | None:
    fields = dict(word.partition("=")[::2] for word in text.split())
    role = next((role for role in ("name", "challenge", "stand-in") if role in fields), None)
    if role is None or "cluster" not in fields:
        return None
    incarnation = parse_integer(fields.get("incarnation", "")) or 0
    return _Entry(role, fields[role], fields["cluster"], incarnation, fields.get("value", ""))


def is_within(name: str, domain: str) -> bool:
    return name == domain or name.endswith(f".{domain}")


def challenge_name(domain: str) -> str:
    return f"_acme-challenge.{domain.removeprefix('*.')}"


class ZonePlan:
    """The edits that fulfil a wish, in order; with `only`, those for some of its parts.

    A part is a name, or "" for all challenges. The owner set is edited at most twice: new
    entries are the first edit, and the removal of finished ones is the last.

    Attributes:
        errors: why a name, or the challenge with that value, cannot be written.
    """

    def __init__(
        self,
        records: Iterable[RecordSet],
        wish: Wish,
        ttl: int,
        only: Collection[str] | None = None,
    ) -> None:
        self._wish, self._ttl = wish, ttl
        self._before = {(found.name, found.kind): found for found in records}
        self._values = {key: found.values for key, found in self._before.items()}
        self._owners = f"{OWNERS}.{wish.zone}"
        listed = self._get(self._owners, "TXT")
        self._claimed = set(listed)
        self.edits: list[Edit] = []
        self.errors: dict[str, str] = {}
        for name in wish.names:
            if only is None or name.name in only:
                self._plan_name(name)
        self.edits = [replace(edit, is_independent=True) for edit in self.edits]
        if only is None or "" in only:
            self._plan_challenges()
        first = self._owner_edit(listed, self._claimed)
        last = self._owner_edit(self._claimed, self._get(self._owners, "TXT"))
        self.edits = [*first, *self.edits, *last]

    def published(self) -> dict[str, tuple[str, ...]]:
        """Return the present addresses of the wished names that this cluster owns."""
        owners = self._before.get((self._owners, "TXT"))
        entries = map(_parse_entry, owners.values if owners else ())
        owned = {e.name for e in entries if e and e.role == "name" and self._is_own(e)}
        return {
            wished.name: tuple(
                v for s in self._sets(wished.name, _ADDRESS_KINDS) for v in s.values
            )
            for wished in self._wish.names
            if wished.name in owned
        }

    def published_challenges(self) -> tuple[str, ...]:
        return tuple(
            value
            for value, domain in self._wish.challenges.items()
            if any(value in s.values for s in self._sets(challenge_name(domain), ("TXT",)))
        )

    def present_lines(self, name: str) -> list[str]:
        """Return a name's present addresses or alias, as lines of a zone file."""
        return [
            " ".join((f"{name}.", *([str(found.ttl)] if found.ttl else ()), found.kind, value))
            for found in self._sets(name, _ANSWERS)
            for value in found.values
        ]

    def _sets(self, name: str, kinds: Sequence[str]) -> list[RecordSet]:
        return [self._before[name, kind] for kind in kinds if (name, kind) in self._before]

    def _get(self, name: str, kind: str) -> tuple[str, ...]:
        return self._values.get((name, kind), ())

    def _addresses(self, name: str) -> tuple[str, ...]:
        return (*self._get(name, "A"), *self._get(name, "AAAA"))

    def _set(self, name: str, kind: str, values: Iterable[str]) -> None:
        old, new = self._get(name, kind), tuple(sorted(set(values)))
        before = self._before.get((name, kind))
        has_other_ttl = (
            kind != "TXT" and before is not None and before.ttl not in (0, self._ttl)
        )
        if set(old) != set(new) or (new and has_other_ttl):
            self.edits.append(Edit(name, kind, old, new))
            self._values[name, kind] = new

    def _set_addresses(self, name: str, addresses: Sequence[str]) -> None:
        sets = {
            kind: [address for address in addresses if family_of(address) == family]
            for kind, family in zip(_ADDRESS_KINDS, (4, 6), strict=True)
        }
        for kind in sorted(sets, key=lambda kind: not sets[kind]):  # deletions come last
            self._set(name, kind, sets[kind])

    def _entries(self, *roles: str) -> dict[str, _Entry]:
        parsed = {text: _parse_entry(text) for text in self._get(self._owners, "TXT")}
        return {text: entry for text, entry in parsed.items() if entry and entry.role in roles}

    def _is_own(self, entry: _Entry) -> bool:
        """A restored cluster succeeds the one whose ID it has; that one then stops writing."""
        wish = self._wish
        return entry.cluster == wish.cluster and entry.incarnation <= wish.incarnation

    def _entry(self, role: str, name: str, value: str = "") -> str:
        return _Entry(role, name, self._wish.cluster, self._wish.incarnation, value).text

    def _claim(self, entries: Collection[str], replaced: Collection[str] = ()) -> None:
        """List entries before any record is written."""
        self._claimed = self._claimed.difference(replaced).union(entries)
        kept = {*self._get(self._owners, "TXT")}.difference(replaced)
        self._values[self._owners, "TXT"] = tuple(sorted(kept.union(entries)))

    def _release(self, entries: Collection[str]) -> None:
        """Remove entries after all records are written."""
        listed = self._get(self._owners, "TXT")
        self._values[self._owners, "TXT"] = tuple(t for t in listed if t not in entries)

    def _owner_edit(self, old: Collection[str], new: Collection[str]) -> list[Edit]:
        edit = Edit(self._owners, "TXT", tuple(sorted(old)), tuple(sorted(new)))
        return [edit] if edit.old != edit.new else []

    def _plan_name(self, wished: WishedName) -> None:
        name = wished.name
        listed = {t: e for t, e in self._entries("name", "stand-in").items() if e.name == name}
        own = [text for text, entry in listed.items() if self._is_own(entry)]
        others = [entry for entry in listed.values() if not self._is_own(entry)]
        # Two clusters that write the owner set at the same moment may lose an entry.
        is_unchanged = bool(wished.published) and {*wished.published} == {
            *self._addresses(name)
        }
        if wished.is_removed:
            if (own or is_unchanged) and not others:
                self._set_addresses(name, ())
            self._release(own)
        elif why := self._why_hidden(name):
            self.errors[name] = why
        elif not wished.takes_over and (
            why := self._why_foreign(name, others, is_own=bool(own) or is_unchanged)
        ):
            command = f"shoal dns add {shlex.quote(name)} --take-over"
            self.errors[name] = Why.FOREIGN_RECORDS(why, command).text
        elif wished.addresses:
            self._claim([self._entry("name", name)], replaced=listed)
            self._set(name, "CNAME", ())
            self._set_addresses(name, wished.addresses)

    def _why_hidden(self, name: str) -> str:
        for child in self._ancestors(name):
            if self._get(child, "NS"):
                return f"{child} is delegated to other name servers: connect that zone instead"
        if self._get(self._owners, "CNAME"):
            return f"{self._owners} is a CNAME, but Shoal lists its names there: delete it"
        return ""

    def _why_foreign(self, name: str, others: Sequence[_Entry], *, is_own: bool) -> str:
        present = ", ".join(
            f"{s.kind} {' '.join(s.values)}" for s in self._sets(name, _ANSWERS)
        )
        if others:
            owner = f"the cluster {others[0].cluster}"
            if others[0].cluster == self._wish.cluster:
                owner = "a cluster that was restored from a backup of this one"
            return f"{name} belongs to {owner} ({present or 'no records'})"
        if self._get(name, "CNAME") or (present and not is_own):
            return f"{name} has records that Shoal did not write ({present})"
        return ""

    def _ancestors(self, name: str) -> Iterator[str]:
        """Yield the name and its parents, without the zone."""
        while name != self._wish.zone and is_within(name, self._wish.zone):
            yield name
            name = name.partition(".")[2]

    def _plan_challenges(self) -> None:
        old = {
            t: e for t, e in self._entries("challenge", "stand-in").items() if self._is_own(e)
        }
        temporary = {(e.name, k) for e in old.values() if not e.value for k in _ADDRESS_KINDS}
        temporary |= {(e.name, "TXT") for e in old.values() if self._has_only(e, old.values())}
        existing = {
            ancestor
            for (name, kind), values in self._values.items()
            if values and (name, kind) not in temporary
            for ancestor in self._ancestors(name)
        }
        stand_ins: dict[str, tuple[str, ...]] = {}
        texts: dict[str, str] = {}
        for value, domain in self._wish.challenges.items():
            if isinstance(found := self._stand_ins(domain, existing), str):
                self.errors[value] = found
            else:
                stand_ins |= found
                texts[value] = challenge_name(domain)
        new = [self._entry("stand-in", name) for name in stand_ins]
        new += [self._entry("challenge", name, value) for value, name in texts.items()]
        self._claim(new)
        for name, addresses in stand_ins.items():
            self._set_addresses(name, addresses)
        for value, name in texts.items():
            self._set(name, "TXT", (*self._get(name, "TXT"), value))
        for entry in _in_removal_order(old.values()):
            if entry.value and entry.value not in texts:
                self._set(entry.name, "TXT", {*self._get(entry.name, "TXT")} - {entry.value})
            elif not entry.value and entry.name not in stand_ins:
                self._set_addresses(entry.name, ())
        self._release(old.keys() - set(new))

    def _has_only(self, entry: _Entry, own: Iterable[_Entry]) -> bool:
        """Whether the entry's TXT set has nothing but this cluster's challenges."""
        values = {other.value for other in own if other.name == entry.name}
        return bool(entry.value) and values.issuperset(self._get(entry.name, "TXT"))

    def _stand_ins(self, domain: str, existing: set[str]) -> dict[str, tuple[str, ...]] | str:
        """Return the records that keep a wildcard's answers during a challenge, or an error.

        A challenge makes all its parents exist, and a wildcard answers neither for a name that
        exists nor below it. Without transactions, the first of `NAME` and `*.NAME` hides the
        other for one request; the order spares the domain and its siblings.
        """
        record, base = challenge_name(domain), domain.removeprefix("*.")
        if self._get(record, "CNAME") or self._get(record, "NS"):
            return f"{record} leads to another zone: delete its CNAME or NS records"
        owned = {entry.name for entry in self._entries("name").values() if self._is_own(entry)}
        missing = [name for name in self._ancestors(base) if name not in existing]
        source = f"*.{missing[-1].partition('.')[2]}" if missing else domain
        if source not in owned:
            return f"{domain} is answered by no record of this cluster: see `shoal dns ls`"
        parents = (name for parent in missing[:0:-1] for name in (f"*.{parent}", parent))
        names = (*parents, base, f"*.{base}") if missing else ()
        return dict.fromkeys(names, self._addresses(source))


def _in_removal_order(entries: Collection[_Entry]) -> list[_Entry]:
    """Return the challenges, then their stand-ins in the reverse order of their creation."""
    bases = {entry.name.removeprefix("*.") for entry in entries if not entry.value}

    def rank(entry: _Entry) -> tuple[bool, int, bool]:
        base = entry.name.removeprefix("*.")
        is_parent = any(other.endswith(f".{base}") for other in bases)
        return not entry.value, -base.count("."), (base == entry.name) != is_parent

    return sorted(entries, key=rank)


def applied(records: Iterable[RecordSet], edits: Iterable[Edit], ttl: int) -> list[RecordSet]:
    """Return a zone's records as they are after the edits."""
    sets = {(found.name, found.kind): found for found in records}
    for edit in edits:
        sets[edit.name, edit.kind] = RecordSet(edit.name, edit.kind, edit.new, ttl)
    return [found for found in sets.values() if found.values]


def merged(edits: Iterable[Edit]) -> list[Edit]:
    """Return one edit for each set, for a provider that writes all of them or none."""
    found: dict[tuple[str, str], Edit] = {}
    for edit in edits:
        first = found.get((edit.name, edit.kind), edit)
        found[edit.name, edit.kind] = Edit(edit.name, edit.kind, first.old, edit.new)
    return [edit for edit in found.values() if edit.old or edit.new]
