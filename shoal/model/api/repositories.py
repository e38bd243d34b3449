"""The restic repositories of volumes: a node's access to one.

POST /shoal/repository-tunnel/ID    from a manager to an agent: waits for a connection of the
                                    job's restic, then carries its bytes
"""

from typing import override

from shoal.model.formats.json_names import FullJSON


class RepositoryAccess(FullJSON, frozen=True, kw_only=True):
    """What a node needs to use one repository during one job.

    Attributes:
        tunnel: the ID under which the manager connects to the agent.
        token: the password of the manager's REST server.
        key: the password of the one restic key that the server shows to this job.
    """

    tunnel: str
    token: str
    key: str
    read_only: bool = False

    @override
    def __repr__(self) -> str:
        return f"RepositoryAccess(tunnel={self.tunnel!r})"
