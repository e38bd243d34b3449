"""The metrics, with their HELP texts."""

from collections.abc import Mapping

from scripts.reference.docstrings import described
from scripts.reference.markdown import REFERENCE, code_list, filled, table
from shoal.model.api.metrics import CLUSTER_METRICS, NODE_METRICS, PREFIX, Metric

PAGE = REFERENCE / "metrics.md"


def page_text() -> str:
    containers = {k: metric for k, metric in NODE_METRICS.items() if k.startswith("container_")}
    node = {k: metric for k, metric in NODE_METRICS.items() if k not in containers}
    groups = {"node": node, "containers": containers, "cluster": CLUSTER_METRICS}
    return filled(PAGE, {part: _table(metrics) for part, metrics in groups.items()})


def _table(metrics: Mapping[str, Metric]) -> str:
    """Return the table of metrics. If all have the same labels, a sentence names them once."""
    labels, *other_labels = {metric.labels for metric in metrics.values()}
    rows = (
        (
            f"`{PREFIX}{name}{_braced(metric.labels) if other_labels else ''}`",
            described(metric.help, f"the metric {name}", "give it a help text")
            + _unusual_type(name, metric),
        )
        for name, metric in metrics.items()
    )
    sentence = "" if other_labels else f"Each has the labels {code_list(labels)}.\n\n"
    return sentence + table(("Metric", "Description"), rows)


def _unusual_type(name: str, metric: Metric) -> str:
    """Name the metric's type if it differs from the rule in the page's introduction."""
    usual = "counter" if name.endswith("_total") else "gauge"
    return "" if metric.type == usual else f" A {metric.type}."


def _braced(labels: tuple[str, ...]) -> str:
    return f"{{{','.join(labels)}}}" if labels else ""
