"""Parsing etcd's metrics."""

from shoal.common.host.programs.etcd_metrics import parse_usage
from shoal.model.problems.store_usage import StoreUsage

METRICS = b"""# HELP etcd_mvcc_db_total_size_in_bytes Total size of the underlying database.
# TYPE etcd_mvcc_db_total_size_in_bytes gauge
etcd_mvcc_db_total_size_in_bytes 2.8311552e+07
etcd_mvcc_db_total_size_in_use_in_bytes 20480
etcd_server_quota_backend_bytes 3.3554432e+07
go_memstats_heap_alloc_bytes 4.096e+06
etcd_disk_wal_write_bytes_total 1.0e+06
go_memstats_heap_alloc_bytes_total 1
"""


def test_store_usage_is_parsed_from_metrics() -> None:
    found = StoreUsage(quota=32 << 20, file=27 << 20, data=20480, heap=4_096_000, log=10**6)
    assert parse_usage(METRICS) == found
    assert parse_usage(b"") == StoreUsage(quota=0, file=0, data=0)
