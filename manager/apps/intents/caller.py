"""Adds to an intent what follows from who asks for it. Pure."""

from msgspec.structs import replace

from manager.apps.history.git_deploys import consented_email, is_from_git
from manager.apps.intents.kinds import Intent
from manager.state.view import View
from shoal.model.access.audit import Caller


def of_caller[T: Intent](view: View, intent: T, caller: Caller) -> T:
    """Only an admin turns the ingress on, also by having added the source that deploys."""
    if is_from_git(caller):
        email = consented_email(view, intent.app.name)
        return replace(intent, is_from_git=True, ingress_email=email)
    return replace(intent, ingress_email=None) if caller.is_limited else intent
