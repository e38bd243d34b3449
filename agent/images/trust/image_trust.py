"""Enforces the host's image trust policy and stores image signatures.

The policy is reread for each decision, so changes take effect immediately. An image is checked
under the name it is used by, wherever its content comes from. Without a policy nothing is
checked; an unreadable or invalid policy rejects every image.
"""

import asyncio
import json
import os
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from pathlib import Path

import msgspec

from agent.images.on_disk.blobs import BlobStore
from agent.images.on_disk.catalog import ImageRecord
from agent.images.trust.policy import Policy, Reject, Rule, find_rule, parse_policy
from agent.images.trust.requirement_check import find_objection, needs_signatures
from agent.images.trust.signatures import Evidence, Signature
from shoal.common.linux.checked_reads import DamagedFile, read_json
from shoal.common.linux.synced_files import replace_file
from shoal.model.apps.files.project_binds import is_uploaded
from shoal.model.errors import ClusterError, InvalidArgument, PermissionDenied
from shoal.model.formats.image_reference import Reference, parse_reference

DEFAULT_POLICY = "/etc/containers/policy.json"

Signatures = tuple[Signature, ...]


class ImageTrust:
    """The policy of one host.

    Args:
        file: the policy; empty: `DEFAULT_POLICY` if it exists.
        find: looks up a local image, as `Catalog.find` does.
    """

    def __init__(
        self,
        file: str,
        blobs: BlobStore,
        find: Callable[[str], tuple[ImageRecord, Reference | None]],
    ) -> None:
        self._file = file
        self._blobs = blobs
        self._find = find

    async def check(self, text: str) -> None:
        """Check a local image before it is used by this name or id.

        An image given by id passes if any of its names passes.

        Raises:
            PermissionDenied: names the rule that rejects it, and a rule that would accept it.
            NotFound: this host has no such image.
        """
        record, reference = self._find(text)
        names: Sequence[Reference | None] = [reference]
        if reference is None:
            names = [parse_reference(name) for name in (*record.tags, *record.digests)] or [
                None
            ]
        await asyncio.to_thread(self._check, record, names, text)

    async def check_mounted(self, text: str) -> None:
        """Like `check`, but for an image that is mounted rather than run.

        Uploaded project files have no signatures, like configs and bind mounts. Only a rule for
        their own name rejects them.
        """
        if is_uploaded(text):
            self._find(text)
            rule = await asyncio.to_thread(self._rule, parse_reference(text), text)
            if rule is None or not rule.scope.startswith(parse_reference(text).domain):
                return
        await self.check(text)

    async def check_before_pull(self, reference: Reference) -> None:
        """Raise PermissionDenied if the policy rejects the image even when signed."""
        rule = await asyncio.to_thread(self._rule, reference, reference.familiar)
        if rule is not None and not needs_signatures(rule):
            self._refuse(rule, reference, Evidence(), reference.familiar)

    async def check_pull(
        self,
        reference: Reference,
        image_id: str,
        digests: Sequence[str],
        sources: Sequence[AsyncGenerator[Signatures]],
    ) -> Evidence:
        """Check an image being pulled against the policy; return its signatures.

        `digests` are those of its manifest and index. The sources are read in order until the
        signatures suffice. A source that raises `ClusterError` counts as unreadable.

        Raises:
            PermissionDenied: as `check`.
        """
        rule = await asyncio.to_thread(self._rule, reference, reference.familiar)
        if rule is None or not needs_signatures(rule):
            return Evidence()
        evidence = Evidence(digests=tuple(digests))
        evidence += await asyncio.to_thread(self.evidence_for, image_id)
        if not await asyncio.to_thread(find_objection, rule, reference, evidence):
            return evidence
        problems = ""
        for source in sources:
            try:
                async with aclosing(source):
                    async for signatures in source:
                        evidence += Evidence(signatures=signatures)
                        if not await asyncio.to_thread(
                            find_objection, rule, reference, evidence
                        ):
                            return evidence
            except ClusterError as error:
                problems += f". Its signatures cannot be read: {error}"
        shown = reference.familiar
        await asyncio.to_thread(self._refuse, rule, reference, evidence, shown, problems)
        return evidence

    def keep(self, image_id: str, evidence: Evidence) -> None:
        """Save a local image's signatures and the digests they cover. Blocking."""
        if not evidence.signatures or evidence == self.evidence_for(image_id):
            return
        file = self._blobs.signatures_path(image_id)
        replace_file(file, msgspec.json.encode(evidence))
        self._blobs.reports.end(file)
        if not self._blobs.has(image_id):  # the image was removed meanwhile
            file.unlink(missing_ok=True)

    def evidence_for(self, image_id: str) -> Evidence:
        """Return a local image's saved signatures and their digests. Blocking."""
        try:
            return read_json(self._blobs.signatures_path(image_id), Evidence)
        except FileNotFoundError:
            return Evidence()
        except DamagedFile as damage:  # it counts as unsigned, and a pull looks for signatures
            self._blobs.reports.lost_signatures(damage)
            return Evidence()

    def _check(self, record: ImageRecord, names: Sequence[Reference | None], text: str) -> None:
        refusals = []
        for name in names:
            shown = text if name is None else name.familiar
            rule = self._rule(name, shown)
            if rule is None:
                return
            evidence, hint = Evidence(), ""
            if needs_signatures(rule):
                evidence = self.evidence_for(record.id)
                if record.digests and not evidence.signatures:
                    hint = f". docker pull {shown} looks for signatures"
            try:
                self._refuse(rule, name, evidence, shown, hint)
            except PermissionDenied as error:
                refusals.append(error)
            else:
                return
        raise refusals[0]

    def _refuse(
        self, rule: Rule, name: Reference | None, evidence: Evidence, shown: str, more: str = ""
    ) -> None:
        """Raise `PermissionDenied` if the rule does not accept the image."""
        objection = find_objection(rule, name, evidence)
        if objection:
            file = self._file or DEFAULT_POLICY
            hint = _accepting_rule(rule, name, evidence)
            raise PermissionDenied(
                f"image {shown} is refused by the rule {rule.scope!r} of {file}:"
                f" {objection}{more}{hint}"
            )

    def _rule(self, name: Reference | None, shown: str) -> Rule | None:
        """Return the rule for an image; None without a policy."""
        try:
            policy = self._read_policy()
        except InvalidArgument as error:
            raise PermissionDenied(f"image {shown} is refused: {error}") from error
        return None if policy is None else find_rule(policy, name)

    def _read_policy(self) -> Policy | None:
        file = self._file or DEFAULT_POLICY
        if not self._file and not os.path.lexists(file):
            return None
        try:
            content = Path(file).read_bytes()
        except OSError as error:
            raise InvalidArgument(
                f"the trust policy {file} cannot be read: {error.strerror}"
            ) from error
        return parse_policy(content, f"the trust policy {file}")


def _accepting_rule(rule: Rule, name: Reference | None, evidence: Evidence) -> str:
    """Return an error hint with a rule that would accept the unsigned image."""
    if name is None:
        return ". It has no name for a rule to match: add one with docker tag"
    if evidence.signatures or not (
        needs_signatures(rule) or any(isinstance(item, Reject) for item in rule.requirements)
    ):
        return ""
    scope = rule.scope if rule.scope.startswith(name.name) else name.name
    accepting = {"docker": {scope: [{"type": "insecureAcceptAnything"}]}}
    return f'. To accept it as it is: "transports": {json.dumps(accepting)}'
