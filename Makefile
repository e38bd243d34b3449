# One word, one line each. `make setup` once; ./scripts/test is the short tier of tests.
.PHONY: setup format lint types arch unit test release-check integration e2e upgrade machine proto dashboard preload reference cli-reference site check wheel dist
BIN := .venv/bin

setup: ; ./scripts/install --dev

# Without the development tools in .venv, these targets fail with a hint.
format lint types arch unit integration e2e upgrade machine proto dashboard preload reference cli-reference site: $(BIN)/pytest
$(BIN)/pytest: ; @echo 'The development tools are not installed in .venv. Run `make setup` first.' >&2; exit 1

format: ; $(BIN)/ruff format . && $(BIN)/ruff check --fix .
lint: ; $(BIN)/ruff format --check . && $(BIN)/ruff check .
types: ; $(BIN)/mypy && $(BIN)/ty check
arch: ; $(BIN)/lint-imports && $(BIN)/pytest -q tests/architecture
unit: ; $(BIN)/pytest -q -n auto $(wildcard tests/unit tests/properties)
test: ; ./scripts/test
release-check: ; ./scripts/test --release
integration: ; $(BIN)/pytest -q tests/contract tests/integration
e2e: ; $(BIN)/pytest -q tests/e2e
upgrade: ; $(BIN)/pytest -q tests/upgrade
machine: ; $(BIN)/pytest -q tests/machine --full
proto: ; ./scripts/proto
dashboard: ; $(BIN)/python scripts/dashboard_types.py && $(BIN)/python scripts/dashboard_bundle.py format types
preload: ; $(BIN)/python -m scripts.shared_modules
reference: ; $(BIN)/python -m scripts.reference
cli-reference: reference
site: ; $(BIN)/python scripts/docs_site.py
check: ; ./scripts/test --check
wheel: ; ./scripts/dist --no-packages
dist: ; ./scripts/dist
