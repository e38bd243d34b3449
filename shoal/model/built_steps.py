"""The build cache entries that manager nodes share with each other."""

import msgspec

MAX_STEPS = 2000
"""Maximum cache entries reported per node, so that seven managers' lists fit a gRPC message."""


class BuiltStep(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The cached result of a Dockerfile instruction on a node.

    Attributes:
        key: the digest of all input of the step.
        image_id: the ID of the resulting image.
        manifest: the digest with which to fetch it from the node.
        built_at: RFC 3339.
        address: the `IP:port` of the node's agent; the agent does not send it.
    """

    key: str
    image_id: str
    manifest: str
    built_at: str
    address: str = ""
