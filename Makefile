# Each target installs its own prerequisites.
#   make run                 build and start a local three-node cluster (DEMO: extra flags)
#   make dev                 build an incremental development binary, and print its path
#   make package             build a Debian package and an archive with a static binary, in dist/ (ARCH=arm64: in dist/arm64/)
#   make check               test the pure crates and the state machine with debug assertions, and run tidy; no RocksDB
#   make test                run `make check` and the first tier of the storage, broker and cluster tests; no Docker, systemd, Prometheus or git history
#   make test ONLY=name      run the tests of both tiers whose names contain `name`, against the development binary
#   make test-upgrade        test a rolling upgrade from the binary of the previous release
#   make swarm MINUTES=10    run random workloads against the release build (SEEDS=3,14: those rounds; BOUNDS=real: no lowered bounds)
#   make cost MINUTES=10     search for requests that cost the release build more than its limits charge (SEEDS=3,20-30: those rounds)
#   make test-deploy         test containers, packages, alert rules, Kubernetes and systemd; requires root
#   make test-full SCALE=10  run both tiers, with randomized tests SCALE times as long (AREAS="storage sinks": those areas)
#   make release-check       run `make test-full`, the arm64 package under QEMU, and all mutants
#   make fuzz FUZZ_SECONDS=60 TARGETS="decode entry"   run each fuzz target (default: all) for FUZZ_SECONDS
#   make bench               compare with the previous release, Mosquitto and NATS, for docs/performance.md (BENCH: extra flags)
#   make bench BENCH="--only fleet"   measure large fleets and backlogs, for docs/operations/sizing.md
#   make timings             measure how long failovers and other waits take, against their targets (ONLY=name: those scenarios)
#   make chaos               inject faults into the running Compose cluster (CHAOS_SECONDS=180; CHAOS: extra flags)
#   make reliability         inject faults into a temporary cluster, for docs/reliability.md (RELIABILITY_SECONDS=900)
#   make docs                build the manual as a searchable site in target/site/, and check its links
#   make lint                run the linters of CI, including `make docs` and `make deny`
#   make deny                check dependencies: licenses, sources, duplicates and, if online, security advisories
#   make fmt                 format all code

SHELL := bash
SCALE ?= 10
FUZZ_SECONDS ?= 60
TARGETS ?=
# Only from the command line: a variable of that name in the environment must not shorten `make test`.
ONLY :=
ARCH :=
MINUTES := 10
SEEDS :=
BOUNDS :=
AREAS :=
DEMO ?=
BENCH ?=
CHAOS ?=

.PHONY: package bench timings chaos reliability run dev check test test-upgrade swarm cost test-deploy test-full release-check fuzz docs lint deny fmt
.DEFAULT_GOAL := run

run:
	@scripts/setup.sh run
	@scripts/cargo.sh build --release --locked --bin holdfast
	@. scripts/env.sh && exec "$$CARGO_TARGET_DIR/release/holdfast" demo $(DEMO)

dev:
	@scripts/setup.sh run
	@scripts/dev.sh scripts/cargo.sh build --release --locked --bin holdfast
	@scripts/dev.sh sh -c 'echo "$$CARGO_TARGET_DIR/release/holdfast"'

package:
	$(if $(filter-out arm64,$(ARCH)),$(error invalid ARCH "$(ARCH)": expected arm64, or none for this host))
	@scripts/setup.sh $(or $(ARCH),run)
	@HOLDFAST_ARCH='$(ARCH)' scripts/package.sh

check:
	@scripts/setup.sh check
	@scripts/test.sh check

test:
	@scripts/setup.sh test
ifeq ($(ONLY),)
	@scripts/test.sh check broker
else
	@scripts/dev.sh scripts/test.sh only '$(ONLY)'
endif

test-upgrade:
	@scripts/setup.sh upgrade
	@scripts/test.sh upgrade

swarm:
	@scripts/setup.sh run
	@HOLDFAST_SWARM_MINUTES='$(MINUTES)' HOLDFAST_SWARM_SEEDS='$(SEEDS)' HOLDFAST_SWARM_BOUNDS='$(BOUNDS)' scripts/test.sh swarm

cost:
	@scripts/setup.sh run
	@HOLDFAST_COST_MINUTES='$(MINUTES)' HOLDFAST_COST_SEEDS='$(SEEDS)' scripts/test.sh cost

test-deploy:
	@scripts/setup.sh deploy
	@scripts/test.sh deploy

test-full:
	@HOLDFAST_TEST_SCALE=$(SCALE) scripts/test_areas.sh $(or $(AREAS),tests)

release-check:
	@HOLDFAST_TEST_SCALE=$(SCALE) scripts/test_areas.sh tests arm64 mutants broker-mutants

fuzz:
	@scripts/setup.sh run
	@scripts/fuzz.sh $(FUZZ_SECONDS) $(TARGETS)

bench:
	@scripts/setup.sh bench
	@scripts/bench.sh $(BENCH)

timings:
	@scripts/setup.sh run
	@scripts/timings.sh '$(ONLY)'

chaos:
	@scripts/setup.sh chaos
	@scripts/chaos.sh $(CHAOS)

reliability:
	@scripts/setup.sh run
	@scripts/reliability.sh $(CHAOS)

docs:
	@scripts/setup.sh docs
	@scripts/docs.sh

lint:
	@scripts/setup.sh lint
	@scripts/lint.sh

deny:
	@scripts/setup.sh lint
	@scripts/deny.sh

fmt:
	@. scripts/env.sh && cargo fmt --all
