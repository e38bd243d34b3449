"""Converts `x-shoal-cluster`, which names a service's member group. Pure."""

from manager.apps.compose.element import Element
from shoal.model.apps.members.groups import can_be_member
from shoal.model.apps.members.label import (
    CLUSTER_KEY,
    NO_GROUP,
    cluster_correction,
    declared_group,
)
from shoal.model.spec.service import ServiceSpec


def cluster_label(service: Element) -> str:
    """Return the label's value. An empty one, as from `${GROUP}`, is unset."""
    given = service[CLUSTER_KEY]
    text = given.text().strip().lower()
    text = {"no": NO_GROUP, "off": NO_GROUP, "yes": "true", "on": "true"}.get(text, text)
    if text and (correction := cluster_correction(text)):
        given.refuse(correction)
        return ""
    return text


def note_unfit_member(service: Element, spec: ServiceSpec) -> None:
    if declared_group(spec.labels) not in ("", NO_GROUP) and not can_be_member(spec):
        service[CLUSTER_KEY].notice("has no effect: jobs and global services are no members")
