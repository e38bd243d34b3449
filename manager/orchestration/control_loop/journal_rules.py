"""Wake rules for the journals of the services of apps."""

from collections.abc import Iterable

from manager.orchestration.control_loop.service_rules import node_changed, task_changed
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.state.view import View
from shoal.model.apps.spec_journal import Outcome, SpecJournal, journal_app, journal_key
from shoal.model.apps.updates import RolledBackImages
from shoal.model.apps.versions import AppVersion
from shoal.model.changes import Event
from shoal.model.objects import Node, Service, Task
from shoal.model.rollouts import AppRollout


def all_journals(view: View) -> Iterable[str]:
    return dict.fromkeys((*map(_key, view.all_keyed(SpecJournal)), *_keys(view.services())))


@on_change_of(Service, Task, Node, AppRollout, SpecJournal)
def journal(event: Event, view: View) -> Iterable[str]:
    """Nodes matter to global services, and a rollout to the specs of its hold."""
    match event.object:
        case Service():
            return _keys((event.before, event.after))
        case Task(service_id=service) if service and task_changed(event):
            return _keys((view.service(service),))
        case SpecJournal() as changed:
            return (_key(changed),)
        case AppRollout(app=app):
            return _undecided(view, app)
        case Node() if node_changed(event):
            return _undecided(view, "")
        case _:
            return ()


def apps_with_history(view: View) -> Iterable[str]:
    kinds = (AppVersion, SpecJournal, RolledBackImages)
    return dict.fromkeys(_app(record.id) for kind in kinds for record in view.all_keyed(kind))


@on_change_of(AppVersion, SpecJournal, RolledBackImages)
def app_history(event: Event, view: View) -> Iterable[str]:
    del view
    return (_app(event.object.id),)


def _app(record_id: str) -> str:
    return record_id.split("/")[1]


def _keys(objects: Iterable[object]) -> list[str]:
    return [journal_key(s) for s in objects if isinstance(s, Service) and journal_app(s)]


def _undecided(view: View, app: str) -> list[str]:
    journals = view.all_keyed(SpecJournal, app)
    return [_key(one) for one in journals if one.entries[-1].outcome is not Outcome.WORKED]


def _key(record: SpecJournal) -> str:
    return record.id.partition("/")[2]
