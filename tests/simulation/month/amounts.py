"""Measures what the store, the hosts and the daemons' memory hold."""

import asyncio
import gc
from collections import Counter, deque
from functools import cache

from manager.access import app_images
from manager.api.engine import events
from manager.audit import stored_log
from manager.monitoring.alerts import records
from manager.orchestration.job_history import records as job_history
from manager.store.kv import Span
from tests.faults.levels import table_of

_CONTAINERS = (dict, list, set, deque)
_LRU_CACHE = type(cache(int))
_PRODUCT = ("manager.", "agent.", "shoal.")


def lower_limits(patch):
    """Let the histories that take months to fill reach their limits in days."""
    patch.setattr(records, "KEPT_RESOLVED", 1)
    patch.setattr(job_history, "KEPT_RUNS", 5)
    patch.setattr(job_history, "KEPT_TROUBLES", 2)
    patch.setattr(app_images, "_REMEMBERED_ANSWERS", 2)
    patch.setattr(stored_log, "TRIM_STEP", 1)
    patch.setattr(events, "HISTORY_LENGTH", 10)
    for log in stored_log.KEPT:
        patch.setitem(stored_log.KEPT, log, 10)


def in_cluster(world):
    found = Counter()
    for entry in world.etcd.state.range(Span(b"\0", b"\xff")).kvs:
        table = table_of(entry.key.decode())
        found[f"records {table}"] += 1
        found[f"size of {table} (100 bytes)"] += len(entry.value) / 100
    found["containers"] = sum(len(host.containers.containers) for host in world.hosts.values())
    return found


def in_memory(world):
    """Count the product's objects by class, and the entries of each of their collections."""
    world.forget_past()
    gc.unfreeze()  # else it lists nothing that was imported before the tests, such as caches
    for thing in gc.get_objects():
        if type(thing) is _LRU_CACHE and thing.cache_info().maxsize is not None:
            thing.cache_clear()
    gc.collect()
    found = Counter({"asyncio tasks": len(asyncio.all_tasks())})
    for thing in gc.get_objects():
        kind = type(thing)
        if not str(kind.__module__).startswith(_PRODUCT):
            continue
        name = f"{kind.__module__}.{kind.__name__}"
        found[name] += 1
        fields = getattr(thing, "__dict__", None) or getattr(kind, "__struct_fields__", ())
        for field in fields:
            if isinstance(value := getattr(thing, field), _CONTAINERS):
                found[f"{name}.{field}"] += _entries(value)
    return found


def _entries(table):
    values = table.values() if isinstance(table, dict) else table
    return sum(max(_entries(v), 1) if isinstance(v, _CONTAINERS) else 1 for v in values)
