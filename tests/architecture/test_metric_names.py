"""The manual and the Grafana board name the metrics that there are."""

import re
from pathlib import Path

from shoal.model.api.metrics import METRICS, PREFIX

ROOT = Path(__file__).resolve().parents[2]
MANUAL = (ROOT / "docs" / "metrics.md").read_text()


def test_the_manual_lists_each_metric_as_it_is_declared() -> None:
    assert [line for line in MANUAL.splitlines() if line.startswith(f"| `{PREFIX}")] == [
        f"| `{PREFIX}{name}` | {metric.type} | {', '.join(metric.labels)} | {metric.help} |"
        for name, metric in METRICS.items()
    ]


def test_queries_use_no_other_metrics() -> None:
    used = re.findall(rf"{PREFIX}(\w+)", MANUAL + (ROOT / "deploy/grafana.json").read_text())
    assert {name.removesuffix("_bucket") for name in used} == METRICS.keys()
