"""`docker swarm init`: creates a new cluster on this host.

It creates the CAs, the data key, the first etcd member and the first objects. The node's
identity is saved last: after a crash before that, the host is in no cluster and can retry, and
leftovers are deleted. `manager.__main__` calls it for the agent.
"""

from collections.abc import Sequence

import msgspec
import structlog

from manager.ca.authority import ClusterAuthority, EtcdAuthority, Subject
from manager.ca.cluster_secrets import ClusterSecrets, seal_secrets
from manager.ca.rotation_steps import single_root_trust
from manager.ca.tokens import new_tokens
from manager.cluster_objects.networks import ingress_network
from manager.nodes.membership.etcd_member import EtcdHost, EtcdMember, manager_info
from manager.nodes.membership.secret_files import ManagerFiles
from manager.orchestration.allocator.pools import pool_of_nodes
from manager.state.mesh.admission import initial_records
from manager.store.commit import Commit
from manager.store.encryption import Sealer, new_data_key
from manager.store.kv import KV
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.common.host.config import HostConfig
from shoal.common.host.mesh_file import advertised_membership
from shoal.common.host.programs.etcd_known_bugs import find_version, known_bugs_of, version_text
from shoal.common.host.restore_request import unfinished_restore_path
from shoal.common.pki.certificates import Role, new_csr_pem, new_key_pem
from shoal.common.pki.identity import Identity, IdentityStore, identity_of
from shoal.common.pki.unlock_key import KEY_BYTES, format_unlock_key
from shoal.common.random_values import random_bytes
from shoal.model.changes import Create, Group
from shoal.model.defaults import spec_of_init, with_cluster_defaults
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import ClusterID, IdSource, NetworkID, NodeID
from shoal.model.objects import Cluster, Node, StoredObject
from shoal.model.spec.cluster import InitRequest
from shoal.model.spec.node import NodeSpec
from shoal.model.states import NodeRole
from shoal.model.validate.cluster import check_init

_log = structlog.get_logger(__name__)


class ClusterInitializer:
    """Creates a cluster on this host."""

    def __init__(self, config: HostConfig, host: EtcdHost, clock: Clock, ids: IdSource) -> None:
        self._config = config
        self._host = host
        self._clock = clock
        self._ids = ids

    async def create_cluster(
        self, request: InitRequest, kv: KV, store: IdentityStore, routes: Sequence[str] = ()
    ) -> Identity:
        """Create the cluster; save and return the identity of its first node.

        `routes` are subnets that this host already routes to; node subnets avoid them.
        """
        check_init(request)
        now = self._clock.now()
        cluster_id, node_id = ClusterID(self._ids.new()), NodeID(self._ids.new())
        root, etcd_root = ClusterAuthority.create(now), EtcdAuthority.create(now)
        subject = Subject(
            node_id=node_id,
            role=Role.MANAGER,
            cluster_id=cluster_id,
            addresses=(self._config.address,),
        )
        files = ManagerFiles(self._config)
        etcd_key = new_key_pem()
        files.save_tls(
            certificate=etcd_root.sign(new_csr_pem(etcd_key), subject, now),
            key=etcd_key,
            roots=etcd_root.roots_pem,
        )
        data_key = new_data_key()
        files.save_data_key(data_key)
        await self._host.stop_etcd(purge_state=True)
        member = EtcdMember(self._config, node_id, cluster_id, files.tls, self._host, kv)
        status = await member.create()
        _warn_of_known_bugs(status.version)
        cluster = msgspec.structs.replace(
            self._cluster(request, cluster_id, root, etcd_root, Sealer(data_key)),
            node_pool=pool_of_nodes((*request.default_addr_pool, *routes)),
        )
        node = self._node(request, node_id, status.member)
        ingress = ingress_network(NetworkID(self._ids.new()), cluster, now)
        await _write(kv, self._ids, (cluster, node, ingress, *self._mesh_records(node_id)))
        key = new_key_pem()
        identity = identity_of(
            key_pem=key,
            certificate_pem=root.sign(new_csr_pem(key), subject, now),
            roots_pem=root.roots_pem,
        )
        unfinished_restore_path(self._config).unlink(missing_ok=True)
        store.save(identity)
        _log.info("cluster created", cluster=cluster_id, node=node_id)
        return identity

    def _mesh_records(self, node: NodeID) -> Sequence[StoredObject]:
        """Return the records of a mesh, if this host advertises its mesh address."""
        if (membership := advertised_membership(self._config)) is None:
            return ()
        return initial_records(membership, node, self._clock.now())

    def _cluster(
        self,
        request: InitRequest,
        cluster: ClusterID,
        root: ClusterAuthority,
        etcd_root: EtcdAuthority,
        sealer: Sealer,
    ) -> Cluster:
        tokens = new_tokens(root.root, random_bytes)
        spec = with_cluster_defaults(spec_of_init(request))
        autolock = spec.encryption_config.auto_lock_managers
        secrets = ClusterSecrets(
            ca_key=root.key_pem,
            etcd_ca_key=etcd_root.key_pem,
            worker_token=str(tokens.worker),
            manager_token=str(tokens.manager),
            unlock_key=format_unlock_key(random_bytes(KEY_BYTES)) if autolock else "",
        )
        now = self._clock.now()
        return Cluster(
            id=cluster,
            created_at=now,
            updated_at=now,
            spec=spec,
            root_ca=root.roots_pem.decode(),
            trust=single_root_trust(root.root),
            etcd_ca=etcd_root.roots_pem.decode(),
            sealed=seal_secrets(sealer, cluster, secrets),
            default_addr_pool=request.default_addr_pool or ("10.0.0.0/8",),
            subnet_size=request.subnet_size or 24,
            data_path_port=request.data_path_port or self._config.vxlan_port,
        )

    def _node(self, request: InitRequest, node: NodeID, member: int) -> Node:
        now = self._clock.now()
        return Node(
            id=node,
            created_at=now,
            updated_at=now,
            spec=NodeSpec(role="manager", availability=request.availability or "active"),
            role=NodeRole.MANAGER,
            joined_from=self._config.address,
            manager=manager_info(self._config, member),
        )


async def _write(kv: KV, ids: IdSource, objects: Sequence[StoredObject]) -> None:
    group = Group(tuple(Create(thing) for thing in objects), "cluster created")
    outcome = await Commit(kv, Memory(), ids).commit([group])
    if outcome.conflicts:
        raise FailedPrecondition("the store of this host holds a cluster already")


def _warn_of_known_bugs(version: str) -> None:
    """Log the known bugs of this etcd; `shoal doctor` reports them too."""
    for bug in known_bugs_of(find_version(version)):
        _log.warning(
            "known bug in this etcd version",
            version=version,
            bug=bug.what,
            fixed_in=version_text(bug.fixed_in),
        )
