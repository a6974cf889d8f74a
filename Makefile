# The whole project by a handful of words. `make` alone lists them.
#
# Python packages come from pyproject.toml alone, into ./.venv; they are installed again only when
# what pyproject.toml asks for has changed, so every target works offline after its first run.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
DATA ?= data
NODES ?= 3
HTTP_PORT ?= 8500
PEER_PORT ?= 8300
PYTEST_ARGS ?=
BENCH_ARGS ?=

# Where this is set, each of the tests' processes would compile pytest's plug-ins again.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help up down status logs check test bench format docs install install-dev system-packages tools

help: ## list the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## /\1\t/' | expand -t 18

install: ## make .venv with what kvnode needs
	@$(PYTHON) scripts/install.py $(VENV)

install-dev: ## the same with what the tests need
	@$(PYTHON) scripts/install.py $(VENV) dev

system-packages: ## programs that some tests and benchmarks use (root: installs them)
	@sh scripts/system-packages.sh

tools: install-dev ## what some tests run: helm, kubectl, promtool, Consul and its clients; into .cache
	@$(BIN)/python scripts/fetch_tools.py
	@$(BIN)/python scripts/fetch_clients.py

up: install ## start NODES=3 nodes in the background on DATA=data, wait for a leader
	@$(BIN)/kvnode dev --detach --nodes $(NODES) --data-dir $(DATA) --http-port $(HTTP_PORT) --peer-port $(PEER_PORT)
	@echo '`make status`, `make logs`, `make down`' >&2

down: ## stop what `make up` started; the data stay
	@if [ -x $(BIN)/kvnode ]; then $(BIN)/kvnode dev stop --data-dir $(DATA); else echo "nothing was started"; fi

status: install ## who leads, who follows
	@$(BIN)/kvnode dev status --data-dir $(DATA)

logs: ## follow the logs of what `make up` started
	@tail -n 20 -F $(DATA)/*.log

# Workers begin with neighbouring tests, which share servers and rendered charts, and take over from each other.
# There is one more than cores: some tests wait for a clock or a disk.
QUICK_TESTS = $(BIN)/pytest -q -n $$(($$(getconf _NPROCESSORS_ONLN) + 1)) --dist worksteal $(PYTEST_ARGS)

check: install-dev ## lint, types, import rules and the quick tests
	@$(MAKE) --no-print-directory -j 2 lint quick-tests

.PHONY: lint quick-tests
quick-tests: install-dev
	$(QUICK_TESTS)

lint: install-dev ## lint, format, types and import rules
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	$(BIN)/lint-imports

# On a busy machine a time limit may be missed by chance: such a test runs once more, and is listed at the end.
# Every other failure counts at once.
TIME_LIMITS_AGAIN = --reruns 1 --only-rerun '^TimeoutError' --only-rerun '^Failed: Timeout' -r fER

# Five times as many random examples as in a quick run.
WHOLE = --hypothesis-profile whole $(TIME_LIMITS_AGAIN)

test: install-dev system-packages tools ## everything: checks, then all tests with real processes and faults
	@$(MAKE) --no-print-directory -j 2 lint lowest
	$(QUICK_TESTS) $(WHOLE)
	@$(MAKE) --no-print-directory test-lowest
	scripts/long_tests.sh $(WHOLE) $(PYTEST_ARGS)

LOWEST := .cache/venv-lowest
# Together they use every dependency.
USING := $(addprefix tests/,cli/test_main.py cli/test_streams.py cli/commands/test_tls.py client/test_client.py bench/test_load.py \
	discovery acl/test_login.py http/server/test_https.py catalog/test_filters.py formats cli/commands/test_render.py transport/test_metrics.py transport/test_uvloop.py test_logs.py)
.PHONY: lowest test-lowest
lowest: # installing takes one core, as lint does: `make test` runs them side by side
	@$(PYTHON) scripts/install.py --lowest $(LOWEST) test

test-lowest: lowest ## quick tests of whatever uses a dependency, with the lowest versions that pyproject.toml allows
	$(LOWEST)/bin/pytest -q -n auto -p no:cacheprovider $(USING) $(PYTEST_ARGS)

.PHONY: compiled
compiled: install-dev ## kvnode compiled, as in a release, into .cache/compiled (needs a C compiler)
	@$(BIN)/python scripts/compile.py .cache/compiled
	@echo 'PYTHONPATH=$(CURDIR)/.cache/compiled PYTHONSAFEPATH=1 runs it' >&2

SOAK_MINUTES ?= 60
.PHONY: soak
soak: install-dev ## fresh seeds of the simulator on all cores for SOAK_MINUTES=60, up to the third failure
	$(BIN)/python -m tests.simulation.soak --minutes $(SOAK_MINUTES)

.PHONY: test-kubernetes
test-kubernetes: install-dev system-packages tools ## the chart on a real Kubernetes 1.20, built once from the distribution's source (root)
	@sh scripts/build_kubernetes.sh
	KVNODE_TEST_KUBERNETES=1 $(BIN)/pytest -v -m "" tests/deployment/test_real_cluster.py $(PYTEST_ARGS)

bench: compiled system-packages ## the benchmarks, of kvnode as it is released: compiled
	PYTHONPATH=$(CURDIR)/.cache/compiled PYTHONSAFEPATH=1 $(BIN)/python benchmarks/run.py $(BENCH_ARGS)

SBOM := .cache/venv-sbom
.PHONY: sbom
sbom: ## every Python package in the container image, with version and hash, as CycloneDX JSON
	@test -x $(SBOM)/bin/cyclonedx-py || { $(PYTHON) -m venv $(SBOM) && $(SBOM)/bin/pip install -q 'cyclonedx-bom>=7,<8' >&2; }
	@$(SBOM)/bin/cyclonedx-py requirements docker/requirements.txt --of JSON

.PHONY: editor
editor: ## bundle the web page's editor again, after a change in packages/editor (needs Node.js; kvnode does not)
	cd packages/editor && npm ci --ignore-scripts --no-audit --no-fund && node bundle.js

format: install-dev ## put the source in order
	$(BIN)/ruff check --fix
	$(BIN)/ruff format

docs: install-dev ## write docs/reference/settings.md, docs/reference/routes.md and the chart's README again, and what is new into the lists of all interfaces
	$(BIN)/python -m kvnode.config.documentation > docs/reference/settings.md
	$(BIN)/python -m kvnode.http.documentation > docs/reference/routes.md
	$(BIN)/python scripts/chart_docs.py
	$(BIN)/python -m tests.upgrades.interface
