# Run `make` without arguments to list the targets. `##@` starts a heading of that list, and `##` describes a target.
#
# Python packages are declared in pyproject.toml and installed into ./.venv. They are reinstalled only when
# the requirements change, so every target works offline after its first run.

PYTHON ?= python3
# Unless PYTHON is given, prefer an optimized build of the same version, which needs about 15% less CPU time.
INSTALL := $(PYTHON) scripts/install.py $(if $(filter file,$(origin PYTHON)),--prefer-optimized)
VENV := .venv
BIN := $(VENV)/bin
DATA ?= data
NODES ?= 3
HTTP_PORT ?= 8500
PEER_PORT ?= 8300
DNS_PORT ?=
PYTEST_ARGS ?=
BENCH_ARGS ?=
COMPILED := .cache/compiled
USE_COMPILED = PYTHONPATH='$(CURDIR)/$(COMPILED)' PYTHONSAFEPATH=1
IS_COMPILED = [ -d $(COMPILED) ] && $(BIN)/python scripts/compile.py --check $(COMPILED)

# With this variable set, every test process would recompile pytest's plugins.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help up down status logs check test bench format docs install install-dev system-packages tools

help:
	@echo 'Usage: make TARGET [VARIABLE=value ...]'
	@awk -F ':.*## ' '/^##@ / { print "\n" substr($$0, 5) } /^[a-z-]+:.*## / { printf "  %-18s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Run a local cluster

up: install ## start NODES=3 nodes in the background on DATA=data, wait for a leader
	@if $(IS_COMPILED); then export $(USE_COMPILED); \
	elif [ -d $(COMPILED) ]; then echo '$(COMPILED) is out of date, so a new cluster runs interpreted; `make compiled` rebuilds it' >&2; fi; \
	$(BIN)/kvnode dev --detach --nodes $(NODES) --data-dir $(DATA) --http-port $(HTTP_PORT) --peer-port $(PEER_PORT) \
		$(if $(DNS_PORT),--dns-port $(DNS_PORT))
	@echo '`make status`, `make logs`, `make down`' >&2

down: ## stop the nodes and keep their data
	@if [ -x $(BIN)/kvnode ]; then $(BIN)/kvnode dev stop --data-dir $(DATA); else echo "nothing was started"; fi

status: install ## show the role of each node
	@$(BIN)/kvnode dev status --data-dir $(DATA)

logs: ## follow the logs of the nodes
	@tail -n 20 -F $(DATA)/*.log

##@ Check a change

# With work stealing, each worker starts with adjacent tests, which share servers and rendered charts.
# There is one more worker than cores, because some tests wait for a timer or the disk.
PYTEST = $(BIN)/pytest -q -rfEs -n $$(($$(getconf _NPROCESSORS_ONLN) + 1)) --file-durations build/durations/$@.tsv

check: install-dev ## the linters and the quick tests of every package
	@$(MAKE) --no-print-directory -j 2 lint quick-tests

test: install-dev ## the linters and the tests that need only .venv, except the longest
	@$(MAKE) --no-print-directory -j 2 lint venv-tests

.PHONY: lint bytecode quick-tests venv-tests
# In a new checkout, all workers would compile the same modules at once. They report any error themselves.
bytecode: install-dev
	@test -d tests/__pycache__ || $(BIN)/pytest -q --collect-only > /dev/null || true

quick-tests: bytecode
	$(PYTEST) --dist worksteal -m "not slow and not integration and not soak and not gate" $(PYTEST_ARGS)

venv-tests: bytecode
	$(PYTEST) --dist worksteal --hypothesis-profile whole $(PYTEST_ARGS)

lint: install-dev ## lint, format, types and import rules
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	$(BIN)/lint-imports

format: install-dev ## sort imports and format the code
	$(BIN)/ruff check --fix
	$(BIN)/ruff format

##@ Longer tests

.PHONY: test-integration
test-integration: ## simulations, chaos, the chart, the browser, Consul, earlier releases, the compiled build
	@echo 'This downloads Helm, kubectl, promtool, Consul and its clients into .cache. As root on Debian,' >&2
	@echo 'it also installs the packages in scripts/system-packages.sh that are missing.' >&2
	@$(MAKE) --no-print-directory -j 2 tools
	$(PYTEST) --dist loadfile --no-loadscope-reorder -m "integration and not soak and not gate" $(PYTEST_ARGS)

LOWEST := .cache/venv-lowest
# Together, these tests exercise every dependency.
USING := $(addprefix tests/cli/,test_main.py test_streams.py commands/test_tls.py commands/test_render.py bench/test_load.py) \
	$(addprefix tests/,client/test_client.py client/test_keys.py common/formats common/process/test_logs.py) \
	$(addprefix tests/server/api/,backup/archive/test_container.py backup/test_encryption.py auth/test_oidc.py http/server/test_https.py) \
	$(addprefix tests/server/replication/,discovery transport/test_metrics.py transport/test_uvloop.py) \
	$(addprefix tests/server/core/,acl/test_login.py catalog/test_filters.py)
.PHONY: test-lowest
test-lowest: ## test with the lowest dependency versions that pyproject.toml allows
	@$(INSTALL) --lowest $(LOWEST) test
	$(LOWEST)/bin/pytest -q -n auto -p no:cacheprovider -m "not integration and not soak" $(USING) $(PYTEST_ARGS)

LIVED_IN_ARGS ?=
.PHONY: lived-in
lived-in: install-dev system-packages ## run a half-full cluster with busy teams on HTTP_PORT=8500 (needs root)
	$(BIN)/python -m tests.suites.lived_in.manual --port $(HTTP_PORT) $(LIVED_IN_ARGS)

SOAK_MINUTES ?= 60
.PHONY: soak
soak: install-dev ## new seeds, fuzzing, long runs and the full conformance matrix for SOAK_MINUTES=60
	$(BIN)/python -m tests.soak --minutes $(SOAK_MINUTES)

KUBERNETES_TESTS := tests/suites/deployment/live
.PHONY: test-kubernetes
test-kubernetes: tools ## test the chart on a three-node Kubernetes (needs root and micromamba)
	@tests/suites/deployment/kubernetes.sh install
	KVNODE_TEST_KUBERNETES=$${KVNODE_TEST_KUBERNETES:-1} $(BIN)/pytest -v -n 4 --dist worksteal -m "" $(KUBERNETES_TESTS) $(PYTEST_ARGS)

.PHONY: test-ecosystem
test-ecosystem: tools ## test Vault, Nomad, Traefik, Prometheus and OpenTofu from conda-forge (needs micromamba)
	@sh scripts/test_ecosystem.sh $(PYTEST_ARGS)

PARTS :=
RESULTS := .cache/release-check
RELEASE_CHECK = $(PYTHON) -m scripts.release_check --results '$(RESULTS)'
.PHONY: release-check release-table
release-check: ## run the gate that a release must pass, or only PARTS, and record the results; resumes if interrupted
	@$(RELEASE_CHECK) $(PARTS)

release-table: ## show the recorded results of release-check, without running anything
	@$(RELEASE_CHECK) --table

##@ Measure

ON_COMPILED = $(USE_COMPILED) $(BIN)/python

bench: compiled system-packages ## compare the compiled build with etcd and Consul
	-@sh benchmarks/download.sh consul
	-@sh benchmarks/download.sh etcd
	$(ON_COMPILED) benchmarks/run.py $(BENCH_ARGS)
	$(if $(BENCH_ARGS),,$(ON_COMPILED) benchmarks/storms.py)

.PHONY: bench-storms
bench-storms: compiled system-packages ## time a bystander while one client overloads kvnode or Consul
	-@sh benchmarks/download.sh consul
	$(ON_COMPILED) benchmarks/storms.py $(BENCH_ARGS)

.PHONY: bench-large
bench-large: compiled ## compare the cost of puts and gets at a million keys of 1 kB and at a thousand
	$(ON_COMPILED) benchmarks/scale.py --keys 1000000 --value-bytes 1000 --costs-only $(BENCH_ARGS)

ENDURANCE_ARGS ?=
.PHONY: endurance
endurance: compiled system-packages ## 90 minutes of faults, backups, a rotation and an upgrade; fails if resources grow (needs root)
	$(ON_COMPILED) benchmarks/soak.py --minutes 90 --rest-seconds 60 --upgrade-from 0.10.0 --rotate --check-trends \
		--volume-mib 384 --set history_entries_max=15000 --set block_cache_bytes=4MiB --set write_buffer_bytes=4MiB \
		$(ENDURANCE_ARGS)

##@ Install and build

install: ## create .venv with kvnode and its dependencies
	@$(INSTALL) $(VENV)

install-dev: ## also install the development and test dependencies
	@$(INSTALL) $(VENV) dev

system-packages: ## install the system packages that tests and benchmarks use (needs root)
	@sh scripts/system-packages.sh

tools: install-dev system-packages ## also download helm, kubectl, promtool, Consul and its clients into .cache
	@$(BIN)/python scripts/fetch_tools.py
	@$(BIN)/python scripts/fetch_clients.py

.PHONY: compiled
compiled: install-dev ## compile kvnode, as in a release, into .cache/compiled (needs a C compiler)
	@$(IS_COMPILED) || $(BIN)/python scripts/compile.py $(COMPILED)
	@echo "make up runs it, and so does $(USE_COMPILED)" >&2

# An environment variable with this common name must not cause a push.
TO :=
IMAGE_ARGS ?=
.PHONY: image
image: ## build the image; TO=kind, k3d, minikube or registry.example also loads or pushes it (needs Docker or Podman)
	@sh scripts/build_image.sh '$(TO)' $(IMAGE_ARGS)

SBOM := .cache/venv-sbom
.PHONY: sbom
sbom: ## list the image's Python packages, with versions and hashes, as CycloneDX JSON
	@test -x $(SBOM)/bin/cyclonedx-py || { $(PYTHON) -m venv $(SBOM) && $(SBOM)/bin/pip install -q 'cyclonedx-bom>=7,<8' >&2; }
	@$(SBOM)/bin/cyclonedx-py requirements docker/requirements.txt --of JSON

##@ Web UI

.PHONY: editor
editor: ## rebuild the web UI's editor bundle from packages/editor (needs Node.js)
	cd packages/editor && npm ci --ignore-scripts --no-audit --no-fund && node bundle.js

UI_CHECKS := packages/ui-checks
UI_BIN := $(UI_CHECKS)/node_modules/.bin
UI_INSTALLED := $(UI_CHECKS)/node_modules/.package-lock.json
# The marker does for one file what --checkJs would also do for all the files that it imports.
UI_FILES = $$(grep -lx '// @ts-check' kvnode/server/api/ui/*.js)
PRETTIER := $(UI_BIN)/prettier --print-width 100 --log-level warn

$(UI_INSTALLED): $(UI_CHECKS)/package-lock.json
	cd $(UI_CHECKS) && npm ci --ignore-scripts --no-audit --no-fund

.PHONY: check-ui format-ui
check-ui: $(UI_INSTALLED) ## check the format, lint rules and types of the web UI (needs Node.js)
	$(PRETTIER) --check $(UI_FILES)
	$(UI_BIN)/eslint --config $(UI_CHECKS)/eslint.config.js $(UI_FILES)
	$(UI_BIN)/tsc --allowJs --noEmit --strict --skipLibCheck --target esnext --module preserve $(UI_FILES)

format-ui: $(UI_INSTALLED) ## format the files that check-ui checks (needs Node.js)
	$(PRETTIER) --write $(UI_FILES)
	$(UI_BIN)/eslint --config $(UI_CHECKS)/eslint.config.js --fix $(UI_FILES)
	$(PRETTIER) --write $(UI_FILES)

##@ Documentation

MANUAL_PORT ?= 8000
.PHONY: manual serve-manual
manual: install-dev ## build the manual as a site in build/manual/site; fails on a broken link
	$(BIN)/python scripts/manual.py
	@echo '`make serve-manual` serves it, with search' >&2

serve-manual: manual ## serve that site on MANUAL_PORT=8000 until Ctrl-C
	$(BIN)/python -m http.server --bind 127.0.0.1 --directory build/manual/site $(MANUAL_PORT)

docs: install-dev ## regenerate the reference pages, the chart's README and schema, and the interface lists
	$(BIN)/python -m scripts.settings_docs > docs/reference/settings.md
	$(BIN)/python -m scripts.route_docs > docs/reference/routes.md
	$(BIN)/python -m scripts.condition_docs > docs/reference/conditions.md
	$(BIN)/python -m scripts.cli_docs > docs/reference/cli.md
	$(BIN)/python scripts/chart_docs.py
	$(BIN)/python -m tests.suites.upgrades.interface
	$(BIN)/python scripts/metrics_docs.py
	$(BIN)/python scripts/log_docs.py > docs/reference/log-events.md
	$(BIN)/python -m scripts.python_docs
