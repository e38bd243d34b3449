"""`x-shoal-scale` and its label: defaults and refusals."""

from datetime import timedelta

import pytest

from shoal.model.autoscaling.settings import InvalidSetting, ScaleSettings, parse_label
from shoal.model.errors import InvalidArgument
from tests.unit.manager.apps.app_cluster import project, simulated


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("max=8", ScaleSettings(min=1, max=8, cpu=70)),
        (" MAX = 8 ,\r\n Requests=0.5,", ScaleSettings(min=1, max=8, requests=0.5)),
        ("min=2,max=4,cpu=150 %", ScaleSettings(min=2, max=4, cpu=150)),
        ("min=0", ScaleSettings(min=0, max=1, idle=timedelta(minutes=15))),
        ("min=0,idle=1D", ScaleSettings(min=0, max=1, idle=timedelta(days=1))),
    ],
)
def test_label_is_parsed_with_defaults(text, expected):
    assert parse_label(text) == expected


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "max: is missing"),
        ("true", "expected settings such as"),
        ("max=2,max=3", "max: is given twice"),
        ("maxi=2", "unknown setting 'maxi'"),
        ("max=1001", "from 1 to 1000"),
        ("max=2,requests=nan", "requests: expected"),
        ("max=2,requests=0", "requests: expected"),
        ("min=0,idle=15", "idle: expected a duration"),
        ("min=0,idle=1s", "5s or more"),
        ("max=2," + " " * 10_000, "longer than 200"),
    ],
)
def test_invalid_label_is_refused(text, error):
    with pytest.raises(InvalidSetting, match=error):
        parse_label(text)


@simulated
async def test_settings_that_cannot_work_are_refused_by_their_compose_key(cluster):
    fine = {"max": 4}
    cases = [
        (True, {}, "web.x-shoal-scale: expected a mapping"),
        ({"max": 4, "cpus": "70%"}, {}, "x-shoal-scale.cpus: unknown key"),
        ({"max": 4, "cpu": 0.7}, {}, "x-shoal-scale.cpu: expected a percentage"),
        ({"min": 5, "max": 4}, {}, "x-shoal-scale.max: must be at least min"),
        ({"max": 4, "idle": "15m"}, {}, "x-shoal-scale.idle: needs min: 0"),
        ({"max": 4, "requests": 20}, {}, "has no route"),
        (fine, {"deploy": {"replicas": 9}}, "deploy.replicas: .* 1 to 4 replicas, not 9"),
        (fine, {"deploy": {"mode": "global"}}, "web.x-shoal-scale: only replicated services"),
        (None, {"deploy": {"labels": {"io.shoal.scale.max": "4"}}}, "unknown label"),
    ]
    for settings, keys, error in cases:
        with pytest.raises(InvalidArgument, match=error):
            await cluster.deploy(
                project(web={"image": "web", "x-shoal-scale": settings, **keys})
            )
    web = {"image": "web", "x-shoal-scale": fine}
    with pytest.raises(InvalidArgument, match="vpn joins the namespaces of web"):
        await cluster.deploy(project(web=web, vpn={"image": "vpn", "pid": "service:web"}))
    assert not list(cluster.memory.services())
