"""`POST /shoal/v1/host/self-test`: a host runs a container, and reports what works."""

from shoal.model.formats.json_names import FullJSON

MEMORY_REMEDY = (
    "boot with `cgroup_enable=memory` (on a Raspberry Pi, add it to the line in"
    " /boot/firmware/cmdline.txt)"
)


class SelfTestStep(FullJSON, frozen=True, kw_only=True):
    """The result of one step. The response lists the steps that could be tried.

    Attributes:
        action: completes "this host can".
        error: the cause of its failure; empty if it passed.
        is_fatal: the failure means that the host can run no container.
    """

    action: str
    error: str = ""
    remedy: str = ""
    is_fatal: bool = False
