"""The build cache in BuildKit's terms, for `buildx du` and `buildx prune`. Pure."""

from datetime import datetime, timedelta
from typing import Any

from google.protobuf.timestamp_pb2 import Timestamp

from agent.build.builder.cache.pruning import STEP, CacheUsage, PruneRules
from proto.buildkit import control_pb2


def usage_record(usage: CacheUsage) -> Any:
    """Convert a cache's usage to a BuildKit `UsageRecord`."""
    return control_pb2.UsageRecord(
        ID=usage.id,
        Mutable=usage.kind != STEP,
        InUse=usage.in_use,
        Size=usage.size,
        CreatedAt=_timestamp(usage.created_at),
        LastUsedAt=_timestamp(usage.last_used_at),
        UsageCount=usage.usage_count,
        Description=usage.description,
        RecordType=usage.kind,
    )


def prune_rules(request: Any) -> PruneRules:
    """Convert a `PruneRequest`; `all` is ignored: Shoal has no internal cache records."""
    return PruneRules(
        filters=tuple(request.filter),
        unused_for=timedelta(microseconds=request.keepDuration // 1000),
        reserved_space=request.reservedSpace,
        max_used_space=request.maxUsedSpace,
        min_free_space=request.minFreeSpace,
    )


def _timestamp(at: datetime) -> Timestamp:
    found = Timestamp()
    found.FromDatetime(at)
    return found
