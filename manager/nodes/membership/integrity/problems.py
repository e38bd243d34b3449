"""What users read about a damaged or unavailable copy of the store. Pure."""

from manager.nodes.membership.integrity.comparison import Comparison
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.api.quorum import RECOVER_COMMAND, RESTORE_COMMAND, RESTORE_LOSES
from shoal.model.store_health import COPIES_DIFFER, DAMAGED, UNAVAILABLE, UNREADABLE

CHECK_HARDWARE = Remedy(label="Look for errors of the disk or memory", command="sudo dmesg")
_LOG = Remedy(label="Read etcd's errors", command="journalctl -u shoal")
_TITLE = "The manager's copy of the store is damaged"


def _restore(condition: str) -> Remedy:
    return Remedy(label=f"{condition}; {RESTORE_LOSES}", command=RESTORE_COMMAND)


def being_replaced(cause: str, obstacle: str = "") -> HostProblem:
    """The other managers have a quorum, or have not been asked yet."""
    waiting = f" It waits: {obstacle}." if obstacle else ""
    return HostProblem(
        id=DAMAGED,
        kind=ProblemKind.QUORUM_AT_RISK,
        severity=Severity.ERROR,
        title=_TITLE,
        reason=f"{cause}. This manager neither serves nor votes until Shoal has replaced the"
        f" copy with that of the other managers.{waiting}",
        remedies=(CHECK_HARDWARE,),
    )


def not_replaceable(cause: str, obstacle: str) -> HostProblem:
    """The other managers do not remove the member."""
    return HostProblem(
        id=DAMAGED,
        kind=ProblemKind.QUORUM_AT_RISK,
        severity=Severity.ERROR,
        title=_TITLE,
        reason=f"{cause}. This manager neither serves nor votes. Shoal replaces the copy once"
        f" the other managers have a quorum without it, and agree: {obstacle}. Nothing was"
        " deleted.",
        remedies=(
            Remedy(label="Start the managers that are down", command="shoal doctor"),
            Remedy(
                label="If too few are left for a quorum, continue from an intact copy; changes"
                " that had not reached it are lost",
                command=RECOVER_COMMAND,
            ),
            _restore("If no copy is intact, restore a backup"),
        ),
    )


def only_copy(cause: str) -> HostProblem:
    return HostProblem(
        id=DAMAGED,
        kind=ProblemKind.QUORUM_LOST,
        severity=Severity.CRITICAL,
        title=_TITLE,
        reason=f"{cause}. No other manager has a copy. Running containers keep running, but"
        " nothing can be changed, and no task starts. Nothing was deleted.",
        remedies=(_restore("Restore a backup"),),
    )


def copies_differ(hostname: str, found: Comparison) -> HostProblem:
    """The reason has no revision, so that it stays the same."""
    others = ", ".join(sorted(found.differing.values()))
    remedies = [
        Remedy(
            label="If you know which manager has the failing disk, demote it; that deletes its"
            " copy",
            command="shoal node demote NODE",
        ),
        _restore("Otherwise restore a backup"),
    ]
    if len(found.others) + 1 < found.voters:
        start = "Start or upgrade the other managers, so that a majority can decide"
        remedies.insert(0, Remedy(label=start, command="shoal node ls"))
    return HostProblem(
        id=COPIES_DIFFER,
        kind=ProblemKind.QUORUM_AT_RISK,
        severity=Severity.CRITICAL,
        title="The managers' copies of the store differ",
        reason=f"The copy on {hostname} differs from that on {others}, and no majority says"
        " which is damaged. They keep serving, so answers and backups may be wrong. No manager"
        " can join. Nothing was deleted.",
        remedies=tuple(remedies),
    )


def unreadable_record(cause: str) -> HostProblem:
    """No majority has outvoted the copy, so it is the only one, or the others are the same."""
    return HostProblem(
        id=UNREADABLE,
        kind=ProblemKind.QUORUM_AT_RISK,
        severity=Severity.CRITICAL,
        title="The manager cannot load the store",
        reason=f"A record is damaged, or this version of Shoal cannot read it: {cause}. Running"
        " containers keep running. Nothing was deleted.",
        remedies=(_restore("Unless this began with a change of version, restore a backup"),),
    )


def unavailable(symptom: str) -> HostProblem:
    return HostProblem(
        id=UNAVAILABLE,
        kind=ProblemKind.QUORUM_AT_RISK,
        severity=Severity.ERROR,
        title="The manager's etcd does not work",
        reason=f"{symptom}. This manager neither serves nor votes.",
        remedies=(
            Remedy(label="Restart Shoal and its etcd", command="systemctl restart shoal"),
            _LOG,
            Remedy(label="Check the host and its ports", command="shoal doctor"),
        ),
    )
