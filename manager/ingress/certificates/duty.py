"""Starts the leader's work on certificates once ingress has been turned on."""

from manager.store.commit import Commit
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.clock import Clock
from shoal.model.ingress.settings import IngressSettings


async def keep_certificates(
    memory: Memory, sealer: Sealer, clock: Clock, commit: Commit
) -> None:
    """Run until cancelled."""
    with memory.woken_by(IngressSettings) as woken:
        while not memory.all_keyed(IngressSettings):
            woken.clear()
            await woken.wait()
    # Imported late, so that ACME costs no memory in a cluster without ingress.
    await import_in_thread(
        "manager.ingress.certificates.challenge_check", "manager.ingress.certificates.issuer"
    )
    from manager.ingress.certificates.challenge_check import ChallengeCheck
    from manager.ingress.certificates.issuer import Issuer

    await Issuer(memory, commit, ChallengeCheck(memory), sealer, clock).run()
