"""The kinds of `KeyedObject` that managers store. A new kind needs only its line here."""

from shoal.model.apps import AppVersion
from shoal.model.objects import KeyedObject

KEYED_KINDS: tuple[type[KeyedObject], ...] = (
    AppVersion,  # app-version/<app>/<number>
)
