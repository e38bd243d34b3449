"""What managers' hosts tell each other about their build caches."""

import msgspec

STEPS_PATH = "/shoal/images/steps"
MAX_STEPS = 2000
"""A host tells so many, the newest. Those of seven managers fit into one gRPC message."""


class BuiltStep(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The result of a Dockerfile's instruction on a host.

    Attributes:
        key: the digest of all input of the step.
        image_id: of the result.
        manifest: the digest to ask the host for.
        built_at: RFC 3339.
        address: of the host's agent, with the port; the agent does not send it.
    """

    key: str
    image_id: str
    manifest: str
    built_at: str
    address: str = ""
