"""The stored rollout of an app: what is left to do of its newest deploy, and the result. Pure.

The specs are in the app's version, so the record stays small enough to rewrite often.
"""

from collections.abc import Mapping
from enum import StrEnum

import msgspec

from shoal.model.api.apps import Progress, ServiceFailure
from shoal.model.api.canaries import CanaryOptions
from shoal.model.audit import Caller
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import KeyedObject


class Phase(StrEnum):
    """A service's rollout phase. `REMOVING` lasts until a removed service's tasks stop."""

    WAITING = "waiting"
    CANARY = "canary"
    HELD = "held"
    REMOVING = "removing"
    WATCHING = "watching"
    SUCCEEDED = "succeeded"
    FAILED = "failed"


UNWRITTEN = (Phase.WAITING, Phase.CANARY, Phase.HELD)
"""The phases before the rollout writes the service."""


class StepState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """How far one service's rollout is.

    Attributes:
        state: the word in its progress line, and `detail` the rest as of the last write.
        rolls_back_for: why it is being rolled back, and `blamed_task` the task that shows it.
    """

    phase: Phase = Phase.WAITING
    state: str = "Waiting"
    detail: str = ""
    rolls_back_for: str = ""
    blamed_task: str = ""
    failure: ServiceFailure | None = None


OVERRIDDEN = 0
"""As a step's `spec_version`: no service has this one, so every manager sees a change."""


class StoredStep(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The planned action on one service.

    Attributes:
        key: the service's name in the project.
        service_id: of the service at planning time, and `spec_version` its spec then.
        depends_on: the other service's full name, the condition, and whether it is required.
        holds: its canary waits for `shoal promote`.
        resets_edits: its success ends its manual edits; with `keeps_scale`, except a scale.
    """

    key: str
    action: str
    service_id: ServiceID | None = None
    spec_version: int = 0
    depends_on: tuple[tuple[str, str, bool], ...] = ()
    holds: bool = False
    resets_edits: bool = False
    keeps_scale: bool = False
    now: StepState = StepState()

    @property
    def is_overridden(self) -> bool:
        """Whether a client changed the service before its update, even to an earlier spec."""
        return self.action == "update" and self.spec_version == OVERRIDDEN


class RolloutResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """How a rollout has ended. `enabled_ingress`: it has turned the ingress on."""

    succeeded: bool
    summary: str
    enabled_ingress: bool = False


class AppRollout(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The newest rollout of an app, keyed by the app. The next one replaces it.

    Attributes:
        uid: differs between rollouts, even of the same version.
        app_version: the number of the app's newest version when it began.
        is_last_version: the services will match that version; if false, they stay as they are.
        caller: its writes are authorized and audited as this caller's.
        account: marks the caller's user, token or OIDC provider; it stops without that one.
        manager: carries it out while the leader is too old for that.
        requests: the IDs of the app's last requests, each with the version that it follows.
        services: by their full names, in the order of the plan.
        sealed: the encrypted registry credentials of the services, until the rollout ends.
        timeout: seconds that a service may go without progress; 0 for the defaults.
        starts: it starts stopped services. An edit does not.
        stopped: the app's services that were stopped when it began; another stop ends it.
        is_of_settings: it applies a change of settings, which a rollback would keep.
        changed: it changes something other than starting stopped services.
        ingress_email: if not None, it turns the ingress on for a first domain, with this email.
        known_domains: the app's domains that had a certificate before.
        is_held: nothing is left to do until a canary is promoted or aborted.
        earlier: the version and the result of the rollout before it, for a late follower.
    """

    table = "rollout"

    uid: str
    app: str
    app_version: int
    is_last_version: bool = True
    caller: Caller
    account: str = ""
    manager: NodeID
    requests: tuple[tuple[str, int], ...] = ()
    services: Mapping[str, StoredStep] = msgspec.field(default_factory=dict)
    sealed: bytes = b""
    timeout: int = 0
    canary: CanaryOptions = CanaryOptions()
    starts: bool = True
    stopped: tuple[str, ...] = ()
    is_rollback: bool = False
    is_of_settings: bool = False
    changed: bool = True
    ingress_email: str | None = None
    known_domains: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    is_held: bool = False
    result: RolloutResult | None = None
    earlier: tuple[int, RolloutResult] | None = None

    @property
    def is_running(self) -> bool:
        """Whether it has not ended; a held one is running."""
        return self.result is None


class RolloutCheck(KeyedObject, frozen=True, kw_only=True, gc=False):
    """What a rollout's last step, the check that the app responds, shows. Keyed by the app.

    Attributes:
        rollout: the `uid` of that rollout, and `app_version` its version.
        silent: the full names of the services whose last probes have failed.
        email: the address for certificates that it was given.
        ingress: progress lines and notes on the ingress, and `answers` those on the probes.
        domains: those that the ingress serves; followers wait for their certificates.
        is_done: the rollout's result includes the check. A leader before 0.4 makes none.
    """

    table = "rollout-check"

    rollout: str
    app_version: int
    silent: tuple[str, ...] = ()
    email: str = ""
    ingress: tuple[Progress | str, ...] = ()
    domains: tuple[str, ...] = ()
    answers: tuple[Progress | str, ...] = ()
    is_done: bool = False
