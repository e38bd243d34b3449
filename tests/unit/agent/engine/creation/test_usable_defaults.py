"""Images with settings that would be invalid in a request."""

from agent.engine.creation.usable_defaults import usable_defaults
from shoal.model.container import ContainerConfig, HealthConfig


def test_invalid_image_settings_are_dropped_with_warnings() -> None:
    good = ContainerConfig(env=("A=1",), labels={"a": ""}, exposed_ports={"80-81/UDP": {}})
    odd = ContainerConfig(
        env=("", "A=1"),
        labels={"": "x", "a": ""},
        exposed_ports={"80/http": {}, "80:80/tcp": {}, "80-81/UDP": {}},
        healthcheck=HealthConfig(test=("true",)),
        stop_signal="SIGFOO",
    )
    usable, warnings = usable_defaults(odd)
    assert (usable, len(warnings)) == (good, 6)
    assert warnings[-1] == "Ignoring an invalid image setting: invalid signal: SIGFOO"
    assert usable_defaults(good) == (good, [])
