"""What the parts of the agent may read about this host's place in its cluster."""

from typing import Protocol

from agent.cluster.running_node import RunningNode
from shoal.common.host.config import HostConfig
from shoal.common.pki.identity import CurrentIdentity


class NodeFacts(Protocol):
    """Whether this host is in a cluster, and as which node. Implemented by `NodeLifecycle`."""

    @property
    def config(self) -> HostConfig: ...

    @property
    def agent(self) -> RunningNode | None: ...

    @property
    def identity(self) -> CurrentIdentity | None: ...
