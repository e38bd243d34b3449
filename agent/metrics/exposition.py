"""Writes samples in Prometheus' text format, or as OpenMetrics. Pure."""

import re
from collections import defaultdict
from collections.abc import Iterable

from shoal.model.api.metrics import METRICS, PREFIX, Sample

TEXT = "text/plain; version=0.0.4; charset=utf-8"
OPEN_METRICS = "application/openmetrics-text; version=1.0.0; charset=utf-8"

_QUALITY = re.compile(r";\s*q=([01](?:\.[0-9]*)?)")
_ESCAPES = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})


def content_type_for(accept: str) -> str:
    """Return OpenMetrics if `Accept` lists it and does not prefer plain text."""
    quality = defaultdict[str, float](float)
    for entry in accept.lower().split(","):
        kind, found = entry.partition(";")[0].strip(), _QUALITY.search(entry)
        quality[kind] = max(quality[kind], float(found[1]) if found else 1)
    wanted = quality["application/openmetrics-text"]
    return OPEN_METRICS if wanted and wanted >= quality["text/plain"] else TEXT


def exposition(samples: Iterable[Sample], content_type: str) -> bytes:
    is_open = content_type == OPEN_METRICS
    by_metric = defaultdict[str, list[Sample]](list)
    for each in samples:
        by_metric[each.metric].append(each)
    lines = []
    for name, metric in METRICS.items():
        if name not in by_metric:
            continue
        family = PREFIX + (name.removesuffix("_total") if is_open else name)
        lines += [f"# HELP {family} {metric.help}\n", f"# TYPE {family} {metric.type}\n"]
        if is_open and (unit := family.rpartition("_")[2]) in ("bytes", "seconds"):
            lines.append(f"# UNIT {family} {unit}\n")
        lines += [_line(sample, (*metric.labels, "le")) for sample in by_metric[name]]
    return ("".join(lines) + "# EOF\n" * is_open).encode(errors="replace")


def _line(sample: Sample, names: tuple[str, ...]) -> str:
    pairs = zip(names, sample.labels, strict=False)
    labels = ",".join(f'{name}="{value.translate(_ESCAPES)}"' for name, value in pairs)
    series = PREFIX + sample.metric + sample.suffix + (f"{{{labels}}}" if labels else "")
    return f"{series} {str(sample.value).removesuffix('.0')}\n"
