GO ?= go
TOOL = $(GO) tool -modfile=tools/go.mod
VERSION ?= $(shell git describe --tags --always --abbrev=12 --dirty 2>/dev/null || echo dev)
LDFLAGS = -ldflags "-X main.version=$(VERSION)"

.PHONY: help
help: ## show this list
	@awk 'BEGIN {FS = ":.*## "} /^[a-z-]+:.*## / {printf "  %-16s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: build
build: ## build fanoutd and fanoutctl into bin/
	@mkdir -p bin
	$(GO) build $(LDFLAGS) -o bin/ ./cmd/...

ARCHS ?= amd64 arm64
.PHONY: package
package: ## write static programs, .deb, .rpm and a container image for ARCHS="amd64 arm64" to dist/
	rm -rf dist
	GO="$(GO)" $(GO) run ./internal/tools/pack "$(VERSION)" dist $(ARCHS)

.PHONY: demo
demo: build ## show what fanout does, with nine sites on this machine until Ctrl-C
	@./bin/fanoutctl demo --story

# Without -count, go logs and then examines each file that a test opens, to cache its result. The agents open millions.
.PHONY: test
test: ## run the tests, without what only test-long runs
	GOGC=400 $(GO) test -short -count 1 -vet=off -timeout 25m -p 4 -parallel 8 ./... # tests mostly wait, and make lint vets

RACE = CGO_ENABLED=1 GOGC=400 $(GO) test -race -short -count 1 -vet=off -timeout 60m
QUARTER ?= 0123
AGENT_TESTS = $(shell grep -ho '^func Test[[:alnum:]_]*' pkg/agent/*_test.go | awk 'index("$(QUARTER)", NR % 4) {print $$2}' | paste -sd'|' -)
.PHONY: test-race
test-race: ## run the tests of agents in memory under the race detector; QUARTER=0 to 3 selects from those of pkg/agent
	$(RACE) ./internal/testing/world ./internal/testing/sim
	$(RACE) ./pkg/agent -run '^($(AGENT_TESTS))$$'

# The name of a test ends in _Long if -short leaves it out or shortens it.
LONG_PACKAGES = $(sort $(dir $(shell grep -rl --include='*_test.go' '^func Test.*_Long.t ' ./cmd ./integration ./internal ./pkg)))
.PHONY: test-long
test-long: ## run the tests that are long by nature: fault runs, upgrades, the web page in a browser
	@git cat-file -e d3720f4^{commit} 2>/dev/null || echo "The tests of upgrades are skipped: the history here does not reach back to d3720f4." >&2
	$(GO) test -run '_Long$$' -count 1 -vet=off -timeout 60m -parallel 4 $(LONG_PACKAGES)
	$(GO) test -C deploy/test -vet=off ./... # modules of their own, which compile Helm and Prometheus
	$(GO) test -C deploy/prometheus -vet=off ./...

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
	$(GO) run ./internal/testing/sim/seeds $(SEED) $(RUNS) -sim.duration=$(DURATION) $(SIMFLAGS)

CITIES ?= 10
SCENARIOS ?= steady burst release backlog failover rest people apply
.PHONY: sim-scale
sim-scale: ## measure 30 provinces with CITIES=10 each in virtual time, in SCENARIOS="steady burst release backlog failover rest people apply"
	@for scenario in $(SCENARIOS); do \
		$(GO) test -run "^TestScale$$/^$$scenario$$" -count 1 -timeout 0 -v -artifacts ./internal/testing/sim \
			-sim.stall=30m -scale.cities=$(CITIES) $(SIMFLAGS) || exit 1; \
	done

.PHONY: mutants
mutants: ## break each guarantee on purpose, and see that the test named for it fails
	$(GO) run ./internal/tools/mutants

FUZZTIME ?= 20s
.PHONY: fuzz
fuzz: ## run every fuzz target, one after another, each for FUZZTIME=20s
	@GO="$(GO)" .ci/fuzz $(FUZZTIME)

.PHONY: bench
bench: ## measure; figures as ratios within one run
	$(GO) test -run '^$$' -bench . -benchmem -benchtime 2x -timeout 60m ./pkg/transfer ./pkg/store ./pkg/catalog ./pkg/agent ./pkg/view ./pkg/web \
		./internal/delta/reflate ./internal/delta/bindelta ./integration

.PHONY: lint
lint: ## vet, staticcheck, gofmt, buf lint
	$(GO) vet ./...
	$(TOOL) staticcheck ./...
	@for module in deploy/prometheus deploy/test; do \
		echo "vet and staticcheck in $$module"; \
		(cd $$module && $(GO) vet ./... && $(GO) tool -modfile=$(CURDIR)/tools/go.mod staticcheck ./...) || exit 1; \
	done
	@test -z "$$(git ls-files '*.go' | xargs gofmt -l)" || { echo "gofmt would change:"; git ls-files '*.go' | xargs gofmt -l; exit 1; }
	$(TOOL) buf lint

AGAINST ?= main
.PHONY: breaking
breaking: ## compare the protos with those of an earlier commit: AGAINST=main, and the Go API of pkg/ with each release
	$(TOOL) buf breaking --against '.git#ref=$(shell git rev-parse $(AGAINST))'
	@GO="$(GO)" .ci/api

SURFACE = ./internal/testing/surface ./cmd/fanoutctl ./cmd/fanoutd ./pkg/agent ./pkg/agent/internal/status/causes ./pkg/agent/internal/rollout \
	./pkg/web
.PHONY: surface
surface: ## after a release: append what is new to the lists of what users rely on
	FANOUT_SURFACE_APPEND=1 $(GO) test -run '^TestSurface' -count 1 $(SURFACE)

.PHONY: generate
generate: ## generate the Go code of proto/
	$(TOOL) buf generate

.PHONY: check-generate
check-generate: generate ## fail when the committed generated code is not current
	@git diff --exit-code -- proto || { echo "run 'make generate' and commit what it changes"; exit 1; }

.PHONY: fmt
fmt: ## format all Go code
	gofmt -w $$(git ls-files '*.go' | grep -v '\.pb\.go$$')
