"""While the cluster's CA changes, all nodes trust each other after every step."""

from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest

from manager.ca.authority import ClusterAuthority, Subject
from manager.ca.cluster_secrets import ClusterSecrets
from manager.ca.rotation_steps import (
    check_custom_ca,
    issuer_pem,
    next_step,
    roots_pem,
    signing_ca,
    single_root_trust,
    start_rotation,
)
from manager.state.ca_trust import outdated_nodes
from shoal.common.cluster.join_token import parse_token, root_digest
from shoal.common.pki.certificates import Role, find_root, load_chain, new_csr_pem, new_key_pem
from shoal.common.pki.identity import Identity, identity_of
from shoal.model.errors import InvalidArgument
from shoal.model.objects import Cluster
from shoal.model.states import RotationStep
from tests.builders import make_cluster, make_node

NOW = datetime(2026, 11, 24, 12, tzinfo=UTC)
OLD, NEXT = ClusterAuthority.create(NOW), ClusterAuthority.create(NOW)
Step = tuple[Cluster, ClusterSecrets]


def at_rest() -> Step:
    cluster = make_cluster(root_ca=OLD.roots_pem.decode(), trust=single_root_trust(OLD.root))
    secrets = ClusterSecrets(
        ca_key=OLD.key_pem, etcd_ca_key=b"e", worker_token="w", manager_token="m"
    )
    return cluster, secrets


def all_steps() -> list[Step]:
    first = at_rest()
    second = start_rotation(*first, NEXT)
    third = next_step(*second, bytes)
    return [first, second, third, next_step(*third, bytes)]


def renewed(step: Step) -> Identity:
    """Return the certificate of a node that renews it in this step."""
    cluster, secrets = step
    key = new_key_pem()
    subject = Subject(node_id="n1", role=Role.WORKER, cluster_id=cluster.id)
    signed = signing_ca(cluster, secrets).sign(new_csr_pem(key), subject, NOW)
    return identity_of(key_pem=key, certificate_pem=signed, roots_pem=roots_pem(cluster))


def trusts(one: Identity, other: Identity) -> bool:
    chain, roots = load_chain(other.certificate_pem), load_chain(one.roots_pem)
    return find_root(chain, roots) is not None


def test_nodes_in_adjacent_rotation_steps_trust_each_other() -> None:
    nodes = [renewed(step) for step in all_steps()]
    for node, other in pairwise(nodes):
        assert trusts(node, other)
        assert trusts(other, node)
    assert not trusts(nodes[0], nodes[-1])


def test_each_rotation_step_has_a_unique_trust_fingerprint() -> None:
    steps = all_steps()
    words = [cluster.trust for cluster, _ in steps]
    assert [renewed(step).trust for step in steps] == words
    assert len(set(words)) == len(words)
    follows, waits = make_node("a", trust=words[1]), make_node("b", trust=words[0])
    left = make_node("c", trust=words[0], left=True)
    assert outdated_nodes(steps[1][0], [follows, waits, left]) == [waits]


def test_finished_rotation_leaves_nothing_of_the_old_ca() -> None:
    cluster, secrets = all_steps()[-1]
    assert (cluster.root_ca, cluster.next_root) == (NEXT.roots_pem.decode(), "")
    assert (secrets.ca_key, secrets.next_ca_key) == (NEXT.key_pem, b"")
    assert cluster.rotation is RotationStep.NONE
    for token in (secrets.worker_token, secrets.manager_token):
        assert parse_token(token).digest == root_digest(NEXT.root)


def test_node_issuer_is_derived_from_its_trust_fingerprint() -> None:
    steps = all_steps()
    signing = steps[2][0]
    early, late = (make_node("n1", trust=steps[n][0].trust) for n in (1, 2))
    assert issuer_pem(signing, early) == OLD.roots_pem.decode()
    assert issuer_pem(signing, late) == NEXT.roots_pem.decode()


def test_old_root_is_served_to_joining_nodes_until_rotation_ends() -> None:
    for cluster, _ in all_steps()[:-1]:
        assert OLD.root in load_chain(roots_pem(cluster))


def test_ca_that_expires_soon_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="valid for a year at least"):
        check_custom_ca(NEXT, NOW + timedelta(days=20 * 365 - 200))
    check_custom_ca(NEXT, NOW)
