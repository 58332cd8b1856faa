GO ?= go
TOOL = $(GO) tool -modfile=tools/go.mod
# The version comes from internal/version, and never from a Git tag. Set VERSION to give a build another one.
VERSION ?=
LDFLAGS = $(if $(VERSION),-ldflags "-X main.version=$(VERSION)")
BUF ?= $(TOOL) buf

# The compiler, the linters and the tests are faster if they collect garbage less often, and if the compiler leaves out
# what only a debugger reads. The running demo, the measurements and the packages keep Go's defaults.
FAST = GOGC=400 GOFLAGS="$(strip $(shell $(GO) env GOFLAGS) -gcflags=all=-dwarf=false)"

.PHONY: help
help: ## show this list
	@awk 'BEGIN {FS = ":.*## "} /^[a-z-]+:.*## / {printf "  %-16s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: build
build: ## build fanoutd and fanoutctl into bin/
	@mkdir -p bin
	$(FAST) $(GO) build -buildvcs=auto $(LDFLAGS) -o bin/ ./cmd/...

ARCHS ?= amd64 arm64
CLIENTS ?= windows/amd64 darwin/arm64
.PHONY: package
package: ## write static programs, .deb, .rpm, a container image and a build for upgrades for ARCHS="amd64 arm64", and fanoutctl for CLIENTS="windows/amd64 darwin/arm64", to dist/; SIGNING_KEY and UPGRADE_KEY sign them
	rm -rf dist
	GOGC=400 GO="$(GO)" $(GO) run ./internal/tools/pack "$(VERSION)" dist $(ARCHS) $(CLIENTS)

.PHONY: demo
demo: build ## show what fanout does, with nine sites on this machine until Ctrl-C
	@./bin/fanoutctl demo --story

# The tests share one build with "make build" and the linters. TESTFLAGS=-count=1 turns Go's cache of results off.
TEST = $(FAST) $(GO) test -vet=off -timeout 25m $(TESTFLAGS)
# The property tests get the same draws each time. With RAPID_SEED=0, they get fresh ones.
export RAPID_SEED ?= 1
# Many tests wait, so more of them run at a time than there are cores.
SHORT = $(TEST) -short -p 4 -parallel 8

# The tests of these two packages run whole agents. CORE matches those that "make test" runs.
AGENTS = ./pkg/agent ./integration
CORE = "^($$(grep '^Test' .ci/core-tests | paste -sd'|' -))$$"

# These packages start first, so that no core is idle while the last of them ends.
SLOW = ./internal/testing/sim ./internal/registry ./pkg/registry ./pkg/transfer ./pkg/tree ./pkg/web

.PHONY: test
test: ## run the tests of all packages, and whole agents for the main path and for each guarantee
	$(SHORT) $(SLOW) $$($(GO) list -e ./... | grep -vxF "$$($(GO) list -e $(AGENTS))")
	$(SHORT) -run $(CORE) $(AGENTS)

.PHONY: test-all
test-all: ## run all tests and linters, also the long ones
	.ci/run --all

.PHONY: test-agents
test-agents: ## run the tests of whole agents that make test leaves out, except for the long ones
	$(SHORT) -skip $(CORE) $(AGENTS)

.PHONY: test-install
test-install: ## follow the README's install with real processes; it needs root
	$(TEST) -count 1 -run '^TestInstall_ReadmeOnHosts_Long$$' ./integration

.PHONY: test-upgrade
test-upgrade: ## upgrade a tree from the latest release
	$(TEST) -count 1 -run '^TestUpgrade_Long$$/$(shell tail -n 1 .ci/releases | cut -c 1-7)' ./integration

.PHONY: test-seeds
test-seeds: ## run the other regular seeds of the simulation, without the build that make sim needs
	$(TEST) -run '^TestRegularSeeds_Long$$' ./internal/testing/sim

# The race detector needs a build of its own. That leaves out what only a debugger reads, and the checks of unsafe
# pointers, which only generated code and libraries use. It also does not optimize go-redis, a large library that
# distribution imports and fanout never calls.
RACE = CGO_ENABLED=1 $(TEST) -race -short -timeout 180m \
	-gcflags='all=-dwarf=false -d=checkptr=0' -gcflags='github.com/redis/...=-dwarf=false -N -l'

# Go 1.26 has one context of the race detector for all timers of a synctest bubble, and can crash when two threads fire them
# at once. So a process uses one core, and race_in_halves runs two processes, each with about half of the tests.
race_in_halves = $(RACE) -cpu 1 -skip '^Test[A-N]' $(1) & \
	$(RACE) -cpu 1 -skip '^Test[^A-N]' $(1); status=$$?; \
	wait $$! && exit $$status

.PHONY: build-race
build-race: ## only compile the tests of pkg/agent for the race detector
	$(RACE) -c -o /dev/null ./pkg/agent

.PHONY: test-race-core
test-race-core: build-race ## run the core tests of pkg/agent under the race detector
	$(call race_in_halves,-run $(CORE) ./pkg/agent)

.PHONY: test-race
test-race: build-race ## run all tests of agents in memory under the race detector
	$(call race_in_halves,./pkg/agent)
	$(RACE) -cpu 1 ./internal/testing/world ./internal/testing/sim

# The name of a test ends in _Long if -short leaves it out or shortens it.
LONG_PACKAGES = $(sort $(dir $(shell grep -rl --include='*_test.go' '^func Test.*_Long.t ' ./cmd ./integration ./internal ./pkg)))
.PHONY: test-long
test-long: ## run the tests that are long by nature: fault runs, upgrades, the web page in a browser
	@git cat-file -e d3720f4^{commit} 2>/dev/null || echo "The tests of upgrades are skipped: the history here does not reach back to d3720f4." >&2
	$(TEST) -run '_Long$$' -count 1 -timeout 120m -parallel 4 $(LONG_PACKAGES)

.PHONY: test-cluster
test-cluster: ## test in a real Kubernetes cluster of one node; it needs root
	$(TEST) -count 1 -timeout 60m ./integration/kubernetes

.PHONY: test-deploy
test-deploy: ## test the chart, the Compose file and the alerts; this compiles Helm and Prometheus
	cd deploy/test && $(TEST) -count 1 ./...
	cd deploy/prometheus && $(TEST) -count 1 ./...

.PHONY: race
race: ## run all tests under the race detector
	$(GO) test -race -timeout 60m ./...

SEED ?= $(shell od -An -N4 -tu4 /dev/urandom | tr -d ' ')
DURATION ?= 5m
.PHONY: soak
soak: ## a randomised fault run of SEED (default: any) and DURATION=5m, then the checker
	$(GO) test -run '^TestSoak_Long$$' -count 1 -timeout 120m -v -artifacts ./integration -soak.seed=$(SEED) -soak.duration=$(DURATION)

.PHONY: linear
linear: ## clients at all members of headquarters while its roots are killed, for SEED (default: any) and DURATION=5m, then the history checker
	$(GO) test -run '^TestLinear_Long$$' -count 1 -timeout 120m -v -artifacts ./integration -linear.seed=$(SEED) -linear.duration=$(DURATION)

RUNS ?= 1
.PHONY: sim
sim: DURATION = 3m
sim: ## real agents in virtual time, with a workload and faults drawn from SEED=7, SEED=1-100 or SEED=3,5 (default: any)
	$(FAST) $(GO) run ./internal/testing/sim/seeds $(SEED) $(RUNS) -sim.duration=$(DURATION) $(SIMFLAGS)

.PHONY: sim-shrink
sim-shrink: DURATION = 3m
sim-shrink: RUNS = 100
sim-shrink: ## find the few actions that the failure of SEED=7 needs, in at most RUNS=100 runs
	$(FAST) $(GO) run ./internal/testing/sim/seeds shrink $(SEED) $(RUNS) -sim.duration=$(DURATION) $(SIMFLAGS)

CITIES ?= 10
SCENARIOS ?= steady burst release backlog failover rest outage recovery people apply board
.PHONY: sim-scale
sim-scale: ## measure 30 provinces with CITIES=10 each in virtual time, in SCENARIOS="steady burst release backlog failover rest outage recovery people apply board"
	@for scenario in $(SCENARIOS); do \
		$(GO) test -run "^TestScale$$/^$$scenario$$" -count 1 -timeout 0 -v -artifacts ./internal/testing/sim \
			-sim.stall=30m -scale.cities=$(CITIES) $(SIMFLAGS) || exit 1; \
	done

.PHONY: mutants
mutants: ## break each guarantee on purpose, and see that the test named for it fails
	$(FAST) $(GO) run ./internal/tools/mutants

FUZZTIME ?= 20s
.PHONY: fuzz
fuzz: ## run every fuzz target, one after another, each for FUZZTIME=20s
	@GO="$(GO)" .ci/fuzz $(FUZZTIME)

.PHONY: bench
bench: ## measure; figures as ratios within one run
	$(GO) test -run '^$$' -bench . -benchmem -benchtime 2x -timeout 60m ./pkg/transfer ./pkg/store ./pkg/catalog ./pkg/agent ./pkg/view ./pkg/web \
		./internal/delta/reflate ./internal/delta/bindelta ./integration

ROWS ?= .
SCALE ?= 1
ROUNDS ?= 3
.PHONY: bench-release
bench-release: ## compare the checkout with the last release, in ROWS="many|unrelated|busy|long|tiers|harbor" at SCALE=1, ROUNDS=3 times
	$(GO) test -run '^$$' -bench '^BenchmarkRelease$$/($(ROWS))' -benchtime 1x -timeout 60m ./integration \
		-release.rounds=$(ROUNDS) -release.scale=$(SCALE)

.PHONY: lint
lint: ## vet, staticcheck, gofmt, buf lint
	$(FAST) $(GO) vet ./...
	$(FAST) $(TOOL) staticcheck ./...
	@test -z "$$(git ls-files '*.go' | xargs gofmt -l)" || { echo "gofmt would change:"; git ls-files '*.go' | xargs gofmt -l; exit 1; }
	$(BUF) lint

.PHONY: lint-deploy
lint-deploy: ## vet and staticcheck for the two modules in deploy/; this compiles Helm and Prometheus
	@export $(FAST); for module in deploy/prometheus deploy/test; do \
		echo "vet and staticcheck in $$module"; \
		(cd $$module && $(GO) vet ./... && $(GO) tool -modfile=$(CURDIR)/tools/go.mod staticcheck ./...) || exit 1; \
	done

AGAINST ?= main
RELEASES ?= all
.PHONY: breaking
breaking: ## compare the protos with those of an earlier commit: AGAINST=main, and the Go API of pkg/ with RELEASES=all or latest
	$(BUF) breaking --against '.git#ref=$(shell git rev-parse $(AGAINST))'
	@$(FAST) GO="$(GO)" .ci/api $(RELEASES)

SURFACE = ./internal/testing/surface ./cmd/fanoutctl ./cmd/fanoutd ./pkg/agent ./pkg/agent/internal/model/causes ./pkg/agent/internal/rollout \
	./pkg/web
.PHONY: surface
surface: ## after a release: append what is new to the lists of what users rely on
	FANOUT_SURFACE_APPEND=1 $(GO) test -run '^TestSurface' -count 1 $(SURFACE)

.PHONY: generate
generate: ## generate the Go code of proto/
	$(BUF) generate

.PHONY: check-generate
check-generate: generate ## fail when the committed generated code is not current
	@git diff --exit-code -- proto || { echo "run 'make generate' and commit what it changes"; exit 1; }

.PHONY: fmt
fmt: ## format all Go code
	gofmt -w $$(git ls-files '*.go' | grep -v '\.pb\.go$$')
