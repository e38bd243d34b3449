"""The build cache in BuildKit's terms, for `buildx du` and `buildx prune`. Pure."""

from datetime import datetime, timedelta
from typing import Any

from google.protobuf.timestamp_pb2 import Timestamp

from agent.build.builder.cache_pruning import STEP, CacheUsage, PruneRules
from proto.buildkit import control_pb2


def usage_record(usage: CacheUsage) -> Any:
    """Return a cache as clients show it."""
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
    """Return what a `PruneRequest` asks for. Its `all` is about kinds that we do not have."""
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
