"""Each sample project converts to the specs in its `.txt` file."""

from pathlib import Path

import pytest

from manager.apps.commands.editor import Editor
from manager.apps.networks.completion import with_networking
from manager.cluster_objects.service_checks.service_networks import without_bridge
from manager.cluster_objects.service_checks.spec_defaults import canonical_service
from manager.store.tables import tables_of
from tests.builders import make_service
from tests.integration.compose.sample_projects import SAMPLES, app_of, loaded, outcome


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda file: file.stem)
def test_sample_project_conversion_matches_expected_text(sample: Path) -> None:
    assert outcome(sample) == sample.with_suffix(".txt").read_text()


def test_editor_shows_stored_files_without_project_directory() -> None:
    for sample in SAMPLES:
        if not sample.with_suffix(".txt").read_text().startswith("refused"):
            app = with_networking(tables_of([]), app_of(sample), dict)
            specs = (canonical_service(service.spec) for service in app.services.values())
            services = [make_service(spec=without_bridge(spec)) for spec in specs]
            source = Editor(tables_of([]), services, "app", loaded(sample).written).source()
            assert (source.name, source.notices) == (sample.name, ())
