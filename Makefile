# make help lists the targets. Tools are built into .tools at the versions pinned
# here; servers come by scripts/services and scripts/servers.

GOLANGCI_LINT := v2.15.0
GOTESTSUM     := v1.13.0
APIDIFF       := v0.0.0-20261121134650-e1094eeca1b5
GOVULNCHECK   := v1.10.0

golangci-lint := $(CURDIR)/.tools/$(GOLANGCI_LINT)/golangci-lint
gotestsum     := $(CURDIR)/.tools/$(GOTESTSUM)/gotestsum
apidiff       := $(CURDIR)/.tools/$(APIDIFF)/apidiff
govulncheck   := $(CURDIR)/.tools/$(GOVULNCHECK)/govulncheck

# The race detector needs cgo and a C compiler; this asks for just that.
race = $(shell go build -race runtime/race 2>/dev/null && echo -race)

# More flags for the tests: make test TESTFLAGS='-run Rabbit'
TESTFLAGS ?=

# Tests mostly wait for servers, so even two cores can run several packages at once.
JOBS ?= 4

go-test = $(gotestsum) --format pkgname-and-test-fails -- -count=1 -p $(JOBS) -timeout 20m

# These tests measure the recovery after an outage of Redis, so no other package runs beside them.
recovery-tests    = '^Test(NoOrderIsLostWhenRedisFails|TroubleWithRedis|ANodeThatHangsDoesNotDelayOthers)$$'
recovery-packages = ./examples/replicas ./idemstore/redisstore

.PHONY: help
help: ## list the targets
	@sed -n 's/^\([a-z][a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 16

## Tests

.PHONY: test
test: modules services $(gotestsum) ## test every module, with -race if there is a C compiler
	$(if $(race),,@echo 'make: no C compiler here: testing without -race')
	$(go-test) $(race) -skip $(recovery-tests) $(TESTFLAGS) work
	$(go-test) $(race) -p 1 -run $(recovery-tests) $(TESTFLAGS) $(recovery-packages)

# Each word is one round of tests, on the servers that + joins:
# make test-servers SERVERS=mysql9 PACKAGES=./idemstore/sqlstore/integration
SERVERS ?= rabbitmq4+mysql9+redis6+moto+kcat+nats210 postgres+mysql8+valkey+nats

.PHONY: test-servers
test-servers: export GO_TEST = $(go-test) -skip $(recovery-tests)'|^TestFaultSweep$$' $(TESTFLAGS)
test-servers: services $(gotestsum) ## test on other versions of the servers; needs micromamba
	@for round in $(SERVERS); do scripts/servers test $$(echo $$round | tr + ' ') || exit; done

# make test-released RELEASES=fd62ad8 MODULES=adapters/idemnats
.PHONY: test-released
test-released: services ## run the tests of the released adapters and stores with today's root module
	scripts/compat test $(TESTFLAGS)

# Without the services their tests are skipped, which gotestsum lists at the end.
.PHONY: services
services: ## find or start the servers that tests need
	@scripts/services up || test "$$CI" != true

# SOAK is how long each chaos test lasts: make soak SOAK=10m
SOAK ?= 10m

# packages-with lists the packages that have such a function. Linking the others takes minutes.
packages-with = $(sort $(dir $(shell grep -rl --include='*_test.go' --exclude-dir=.tools '^func $(1)' .)))

.PHONY: soak
soak: services ## chaos tests: cut connections, killed processes, restarted servers; needs micromamba
	home=$${IDEM_RABBITMQ4_HOME:-$$(scripts/servers home rabbitmq4)} && IDEM_RABBITMQ4_HOME=$$home IDEM_SOAK=$(SOAK) \
		go test -tags slow -p 2 -parallel 8 -count=1 -timeout 60m -run Soak $(TESTFLAGS) $(or $(PACKAGES),$(call packages-with,Test[A-Za-z0-9_]*Soak))

# make mutants LISTS='. idemhttp' RULES=replay
.PHONY: mutants
mutants: services ## break each rule of every mutants.txt, or of LISTS, and see a test fail
	go run ./test/tools/mutants -run '$(RULES)' $(LISTS)

.PHONY: model
model: ## check the receiver's rules with the model checker spin
	test/model/run

# The words of atomic operations, and an int, are smaller on 386 and on arm.
.PHONY: narrow
narrow: export CGO_ENABLED = 0
narrow: ## test the root module on 386 if the kernel can, build it for arm
	@GOARCH=386 go test -c -o narrow.test . && { ./narrow.test -test.run '^$$' >/dev/null 2>&1; rc=$$?; rm -f narrow.test; \
		if [ $$rc = 126 ]; then echo "NOT RUN: this kernel runs no 386 programs"; GOARCH=386 go vet ./...; \
		else GOARCH=386 go test -count=1 . ./internal/... ./idemstore ./idemhttp; fi; }
	GOARCH=arm go vet ./...

# A workspace tests one set of versions that nobody imports.
.PHONY: alone
alone: ## build every module without the workspace, with the versions of its own go.mod
	GOWORK=off scripts/modules each 'go mod tidy -diff && go list -export -test ./... >/dev/null'
	scripts/modules oldest-go

.PHONY: install-check
install-check: services ## go get the last commit from git and from zips, and run a consumer
	scripts/install-check

.PHONY: quickstart
quickstart: ## run the first example
	go run ./examples/quickstart

## Checks

.PHONY: check
check: modules fmt docs-check mutants-check api-check vet lint ## all checks that run nothing

.PHONY: modules
modules: ## check that go.work names every module
	@scripts/modules check

.PHONY: fmt
fmt: ## check that gofmt has nothing to say
	@files=$$(gofmt -l $$(find . -name '*.go' -not -path './.*/*')); \
	test -z "$$files" || { echo "gofmt -w these:"; echo "$$files"; exit 1; } >&2

.PHONY: vet
vet: ## go vet, every module
	go vet -tags slow work

.PHONY: lint
lint: $(golangci-lint) ## golangci-lint, every module
	@scripts/modules each '$(golangci-lint) run --allow-parallel-runners --build-tags slow ./...'

.PHONY: docs-check
docs-check: ## check the Go code and the links of all Markdown files, or of FILES
	@go run ./test/tools/docscheck $(FILES)

.PHONY: mutants-check
mutants-check: ## check that each mutant still applies to the code
	@go run ./test/tools/mutants -check $(LISTS)

.PHONY: api-check
api-check: $(apidiff) ## compare the API with each release, and build its modules, or MODULES, with today's root
	@APIDIFF=$(apidiff) scripts/compat api
	@scripts/compat build

.PHONY: vulncheck
vulncheck: $(govulncheck) ## govulncheck, every public module; needs the network
	@rc=0; for module in $$(scripts/modules public); do \
		echo "--- $$module"; GOWORK=off scripts/modules run $$module $(govulncheck) ./... || rc=1; done; exit $$rc

## Versions

.PHONY: tidy
tidy: ## go mod tidy, every module
	@GOWORK=off scripts/modules each 'go mod tidy'

.PHONY: pins
pins: ## make the public modules require each other as they are on main
	@scripts/pins move
	@$(MAKE) --no-print-directory tidy >/dev/null

.PHONY: pins-check
pins-check: ## check that no pin is older than the code it stands for
	@scripts/pins check

## Benchmarks

# make bench SECTIONS='guard receive' refreshes only these two, which need no server.
bench-services = $(if $(filter-out guard receive,$(or $(SECTIONS),all)),services)

.PHONY: bench
bench: $(bench-services) ## measure, and rewrite the figures of docs/benchmarks.md, or of its SECTIONS
	go run ./test/benchmarks/report $(SECTIONS)

.PHONY: bench-short
bench-short: $(bench-services) ## try make bench with tiny runs; changes no file
	go run ./test/benchmarks/report -short $(SECTIONS)

.PHONY: bench-smoke
bench-smoke: ## run every benchmark for a moment
	go test -run '^$$' -bench . -benchtime 10x -short $(call packages-with,Benchmark)

## Tools

$(golangci-lint):
	GOBIN=$(@D) go install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$(GOLANGCI_LINT)

$(gotestsum):
	GOBIN=$(@D) go install gotest.tools/gotestsum@$(GOTESTSUM)

$(apidiff):
	GOBIN=$(@D) go install golang.org/x/exp/cmd/apidiff@$(APIDIFF)

$(govulncheck):
	GOBIN=$(@D) go install golang.org/x/vuln/cmd/govulncheck@$(GOVULNCHECK)

.PHONY: ci
ci: ## all that CI runs
	CI=true bash .ci/run
