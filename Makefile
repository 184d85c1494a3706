# Most targets only call paxosctl, or paxos-dev, the program for developers. `make help` lists all targets.
SERVERS  ?= 3
CLIENTS  ?= 1
CONFIG   ?= default
# The inventory. If it is empty, the targets use a cluster on this machine, behind a private sshd.
HOSTS    ?= $(PAXOS_INVENTORY)
SEEDS    ?= 2000
LAB_HOSTS ?= 3
# Names and folders. Change them to run two labs, projects or monitors on one machine.
LAB         ?= lab
LAB_DIR     ?= .lab
PROJECT     ?= paxos
PROJECT_DIR ?= .run/compose
MONITOR_DIR ?= .monitor

TARGET := $(shell uname -m)-unknown-linux-gnu
BIN    := target/release
CTL    := $(BIN)/paxosctl
DEV    := $(BIN)/paxos-dev
SCRIPTS := ctl/dev/scripts
STATIC := -C target-feature=+crt-static
DIST   ?= dist
# The processors that `make dist` builds for.
ARCH   := x86_64 aarch64

# No incremental builds: saving the data for them would take half of the build time.
export CARGO_INCREMENTAL := 0

.PHONY: help compile compile-dev compile-dist dist-setup dist clean run soak up gen down kill show ssh_up ssh_down ssh_show ssh_clean ssh-setup test bench greedy sim \
        lab_up lab_down monitor_up monitor_down check style docs lints script-lints quick-setup test-setup mutants model measures fuzz nemesis \
        compat failover move upgrade test-full test-dist test-fresh test-long

help: ## list all targets
	@sed -n 's/^\([a-z_-]*\):.*## \(.*\)/  \1|\2/p' $(MAKEFILE_LIST) | column -t -s '|' 2>/dev/null \
	  || sed -n 's/^\([a-z_-]*\):.*## \(.*\)/  \1  \2/p' $(MAKEFILE_LIST)
	@echo 'variables: SERVERS=$(SERVERS) CLIENTS=$(CLIENTS) CONFIG=$(CONFIG) HOSTS=$(HOSTS) DURATION= BASE_PORT= KEEP='

# Each program is one static file, because it is copied to hosts and into an empty container image.
# `--target` keeps the flag away from procedural macros, which cannot be static.
CROSS :=
# With huge pages, the compiler needs a tenth less time. Some systems give them only on request.
CARGO_BUILD = MALLOC_CONF=thp:always RUSTFLAGS='$(STATIC)' $(CROSS) cargo build --locked --target $(TARGET)
# Cargo chooses the features of the dependencies for all named packages. So all builds of a profile name the same ones.
BUILD = $(CARGO_BUILD) -p node -p ctl -p paxos-host -p paxos-dev
# The node that is shipped and measured. It is optimised as a whole, which takes too long for `make run`.
FASTEST := target/$(TARGET)/fastest/paxos-node
NODE    := $(FASTEST)
.PHONY: $(FASTEST)
# The programs that `make dist` packs, with a folder for each processor.
DIST_BIN := target/dist

# Copies the programs $(1) of the quick build to $(BIN). It also replaces a program that runs.
define publish
@mkdir -p $(BIN)
@for b in $(1); do cmp -s target/$(TARGET)/quick/$$b $(BIN)/$$b || \
  { cp target/$(TARGET)/quick/$$b $(BIN)/$$b.$$$$ && mv -f $(BIN)/$$b.$$$$ $(BIN)/$$b; }; done
endef

compile: ## build paxos-node, paxos-host and paxosctl into target/release: static, and optimised only where requests pass
	@.ci/setup build
	$(BUILD) --profile quick --bin paxos-node --bin paxos-host --bin paxosctl
	$(call publish,paxos-node paxos-host paxosctl)

compile-dev: compile ## also build paxos-dev: test hosts, benchmarks and containers
	$(BUILD) --profile quick --bin paxos-dev
	$(call publish,paxos-dev)

$(FASTEST):
	@.ci/setup build
	$(CARGO_BUILD) -p node --profile fastest --bin paxos-node

# The packages have the paxosctl and paxos-host of `make compile`, which the tests and benchmarks use.
compile-for-%: TARGET = $*-unknown-linux-gnu
compile-for-%: CROSS = $(SCRIPTS)/cross $*
compile-for-%: dist-setup
	$(BUILD) --profile quick --bin paxos-host --bin paxosctl
	$(CARGO_BUILD) -p node --profile fastest --bin paxos-node
	@install -D -t 'target/dist/$*' $(addprefix target/$(TARGET)/,quick/paxosctl quick/paxos-host fastest/paxos-node)

# Finds missing tools before the long builds.
dist-setup:
	@.ci/setup dist
	@for arch in $(ARCH); do $(SCRIPTS)/cross $$arch true || \
	  { echo "hint: to build only for this processor: make dist ARCH=$$(uname -m)"; exit 1; }; done
	@rm -rf target/dist

compile-dist: $(addprefix compile-for-,$(ARCH))

dist: compile-dist ## build for x86-64 and ARM, or only for ARCH=x86_64, and pack for machines without Rust: one program, a tarball, a Debian package and a wheel
	@$(SCRIPTS)/dist '$(DIST_BIN)' '$(DIST)'

clean: ssh_clean ## remove all builds, and the data of local clusters and of monitoring
	cargo clean
	rm -rf .run .monitor dist

run: compile ## run SERVERS nodes, a gateway and CLIENTS clients on this machine, until ctrl-c or for DURATION=20s; CHAOS=1 injects faults
	@$(CTL) run --servers '$(SERVERS)' --clients '$(CLIENTS)' --config '$(CONFIG)' \
	  $(if $(DURATION),--duration '$(DURATION)') $(if $(KEEP),--keep) $(if $(BASE_PORT),--base-port '$(BASE_PORT)') \
	  $(if $(CHAOS),--chaos) $(if $(SEED),--seed '$(SEED)')

# Ends by itself. Fails if the leader changes, or if the final check finds a lost or wrong write.
soak: compile ## run 256 clients at full load for ten minutes (DURATION=); fails if the leader changes
	@$(CTL) run --servers '$(SERVERS)' --clients '$(if $(filter-out 1,$(CLIENTS)),$(CLIENTS),256)' --config '$(CONFIG)' \
	  --duration '$(or $(DURATION),10m)' --steady $(if $(BASE_PORT),--base-port '$(BASE_PORT)')

gen: compile-dev ## write the Docker Compose project of SERVERS nodes and CLIENTS clients to .run/compose
	@$(DEV) compose --servers '$(SERVERS)' --clients '$(CLIENTS)' --config '$(CONFIG)' --out '$(PROJECT_DIR)' \
	  $(if $(BASE_PORT),--base-port '$(BASE_PORT)') $(if $(NETWORK),--network '$(NETWORK)')

# Compose v2 is a plugin of docker. Version 1.29 in Debian is a separate program.
COMPOSE = $$(docker compose version >/dev/null 2>&1 && echo 'docker compose' || echo docker-compose) \
          -p '$(PROJECT)' --project-directory '$(PROJECT_DIR)' -f '$(PROJECT_DIR)/docker-compose.yml'
NO_PROJECT = { [ ! -e '$(PROJECT_DIR)/docker-compose.yml' ] && echo 'no containers here: make up'; }

up: gen ## run SERVERS nodes and CLIENTS clients in a Docker network, each in its own container
	@$(COMPOSE) up -d --build

down: ## stop and remove the containers of `make up`
	@$(NO_PROJECT) || { $(COMPOSE) down --timeout 20 --rmi all --remove-orphans && rm -rf '$(PROJECT_DIR)'; }

kill: ## kill the containers of `make up` with SIGKILL, and remove them
	@$(NO_PROJECT) || { $(COMPOSE) kill; $(COMPOSE) down --timeout 0 --rmi all --remove-orphans && rm -rf '$(PROJECT_DIR)'; }

show: ## list the containers and the networks of `make up`
	@$(NO_PROJECT) || { $(COMPOSE) ps && echo && docker network ls --filter 'label=com.docker.compose.project=$(PROJECT)'; }

LOOPBACK = BASE_PORT='$(BASE_PORT)' $(SCRIPTS)/loopback

# Finds missing packages and taken ports before the build.
ssh-setup:
	@$(if $(HOSTS),.ci/setup ssh,.ci/setup loopback && $(LOOPBACK) prepare)

ssh_up: ssh-setup compile ## install and start nodes, gateways and the monitor over ssh: on this machine, or on HOSTS=inventory.toml
	@$(if $(HOSTS),$(CTL) -i '$(HOSTS)' up --yes,$(LOOPBACK) up)

ssh_down: $(if $(HOSTS),compile) ## stop the cluster of `make ssh_up`, and keep its data
	@$(if $(HOSTS),$(CTL) -i '$(HOSTS)' stop --all --yes,$(LOOPBACK) down)

ssh_show: $(if $(HOSTS),compile) ## show the health of the cluster of `make ssh_up`
	@$(if $(HOSTS),$(CTL) -i '$(HOSTS)' status -o wide,$(LOOPBACK) show)

ssh_clean: ## delete the cluster of `make ssh_up` on this machine, with its data; never that of HOSTS
	@$(LOOPBACK) clean

lab_up: compile-dev ## create LAB_HOSTS test hosts on this machine, each with its own sshd (needs root)
	@$(DEV) lab up --hosts '$(LAB_HOSTS)' --name '$(LAB)' --dir '$(LAB_DIR)'

lab_down: compile-dev ## remove the test hosts of `make lab_up` completely
	@$(DEV) lab down --name '$(LAB)' --dir '$(LAB_DIR)'

MONITOR = --dir '$(MONITOR_DIR)' $(if $(PROMETHEUS_PORT),--prometheus-port '$(PROMETHEUS_PORT)') \
          $(if $(GRAFANA_PORT),--grafana-port '$(GRAFANA_PORT)')

monitor_up: compile ## start Prometheus for HOSTS on this machine, and Grafana if it is installed; ALERTMANAGER=URL receives the alerts
	@$(CTL) -i '$(or $(HOSTS),.run/ssh/inventory.toml)' monitor up $(MONITOR) $(if $(ALERTMANAGER),--alertmanager '$(ALERTMANAGER)')

monitor_down: compile ## stop Prometheus and Grafana
	@$(CTL) -i '$(or $(HOSTS),.run/ssh/inventory.toml)' monitor down $(MONITOR)

# NODE=target/release/paxos-node measures the node of `make run` instead, and saves a long build.
bench: compile-dev $(NODE) ## compare the speed with Redis, Valkey and etcd, and write a report with curves; ONLY='main|curve: latency' selects loads, ON=paxos-gateway servers, BASELINE=another paxos-node
	@$(SCRIPTS)/servers redis-8.8 valkey-9 || echo 'looking for the missing servers on the PATH instead'
	@$(SCRIPTS)/servers bullmq || echo 'continuing without BullMQ'
	@$(DEV) bench --binary '$(NODE)' --config '$(CONFIG)' $(if $(DURATION),--duration '$(DURATION)') $(if $(ONLY),--only '$(ONLY)') \
	  $(if $(ROUNDS),--rounds '$(ROUNDS)') $(if $(ON),--servers '$(ON)') $(if $(BASELINE),--baseline '$(BASELINE)') \
	  $(if $(BASE_PORT),--base-port '$(BASE_PORT)' --dir '.run/bench-$(BASE_PORT)')

greedy: compile-dev ## measure how each kind of greedy client affects a normal client; GATEWAY=1 puts both behind a gateway, ONLY=limits lets scripts reach each limit, BASELINE=another paxos-node
	@$(DEV) greedy $(if $(GATEWAY),--gateway) $(if $(DURATION),--duration '$(DURATION)') $(if $(ONLY),--only '$(ONLY)') \
	  $(if $(BASELINE),--binary '$(BASELINE)' --paxosctl '$(dir $(BASELINE))paxosctl') \
	  $(if $(BASE_PORT),--base-port '$(BASE_PORT)' --dir '.run/greedy-$(BASE_PORT)')

# The full suite runs the programs that `make compile-dev` has built.
export PAXOS_PROGRAMS := $(CURDIR)/$(BIN)

# The measurements run one after the other, because each needs the whole machine. They need root, to drop
# packets. With STRICT they fail if a result is worse than promised. `make test-full` does not check this,
# because it runs several tests at the same time.
measures: compile ## measure snapshots, join and restart with KEYS keys, and ROUNDS fail-overs, leadership transfers and faults (needs root)
	STRICT=1 KEYS=$(or $(KEYS),1000000) cargo test --locked --profile quick -p ctl --test all -- --include-ignored --nocapture --test-threads=1 measures::
	STRICT=1 FAILOVER_KILLS=$(or $(ROUNDS),50) FAILOVER_DROPS=$(or $(ROUNDS),50) HANDOVERS=$(or $(ROUNDS),50) cargo test --locked --profile quick -p ctl \
	  --test all -- --nocapture --test-threads=1 failover:: failover_dropped:: handover::
	ROUNDS=$(or $(ROUNDS),100) cargo test --locked --profile quick -p ctl --test all -- --nocapture no_doubt::

# Uses the same build as `make test`. PROFILE=sim takes longer to build but runs faster. Use it for tens of
# thousands of seeds. Without `--bins`, cargo would build the build scripts with other settings, and then
# everything again.
sim: ## simulate the protocol and whole nodes with SEEDS random seeds, starting at FROM=n, on all cores
	SEEDS=$(SEEDS) cargo test --locked $(if $(PROFILE),--profile '$(PROFILE)',--bins) --workspace \
	  --features node/mutants,paxos/mutants,journal/mutants --test simulator -- --nocapture seeds pitfall_21

model: ## check the states of each protocol model; STATES=n sets the maximum number (0: no limit), ONLY=part of a name
	STATES=$(or $(STATES),full) cargo test --locked -p paxos --test simulator models:: -- --nocapture --test-threads=1
	cargo test --locked -p node --lib order::model -- --nocapture

mutants: ## break each rule of the protocol, journal, node, disks and clients, and list the tests that detect it
	@$(SCRIPTS)/mutants

nemesis: compile-dev ## inject all faults into real nodes for SECONDS (needs root); SEED=n repeats a schedule, BROKEN=ReportedValuesAreAdopted tests nodes that break this rule
	@$(if $(SEED),NEMESIS_SEED='$(SEED)') $(SCRIPTS)/nemesis '$(or $(SECONDS),75)' '$(BROKEN)'

upgrade: ## update a cluster of the git revision FROM=v0.2.0 to this work tree, roll back and finish, under checked load (needs root)
	@$(SCRIPTS)/upgrade '$(FROM)' '$(TARGET)'

fuzz: ## fuzz TARGET=resp, wire, journal, restore, inventory, … for SECONDS (needs cargo-fuzz)
	@$(SCRIPTS)/fuzz '$(if $(filter command line,$(origin TARGET)),$(TARGET))' '$(or $(SECONDS),60)'

compat: compile ## run the tests of Redis 8.0, redis-py and Python libraries against a follower, or with GATEWAY=1 through a gateway; ONLY='geo libraries heavy' selects groups, SERVER=redis compares
	@COMPAT_GATEWAY='$(GATEWAY)' $(SCRIPTS)/compat '$(or $(SERVER),$(BIN))' '$(or $(BASE_PORT),23379)' $(ONLY)

failover: compile ## run job queues through faults, here and at Redis with Sentinel (needs root); ONLY='redis kill celery' selects, CHECK=1 tests our promises with FAULTS=30 faults and IDLE=1000 idle clients, STRICT=1 also the gateway's pauses
	@$(SCRIPTS)/failover '$(BIN)' $(if $(CHECK),--check) $(if $(STRICT),--strict) $(if $(FAULTS),--faults '$(FAULTS)') $(if $(IDLE),--idle '$(IDLE)') $(ONLY)

move: compile ## move job queues in from Redis and Valkey and out again, under faults, with a backlog of JOBS=50000; ONLY='redis-8.8 speed' selects, and speed measures a move of KEYS=1000000
	@$(SCRIPTS)/move '$(BIN)' $(if $(JOBS),--jobs '$(JOBS)') $(if $(KEYS),--keys '$(KEYS)') $(if $(BASE_PORT),--base-port '$(BASE_PORT)') $(ONLY)

style: ## check the format of the code
	cargo fmt --all --check

docs: ## check the documentation in the code, for example its links
	RUSTDOCFLAGS='-D warnings' cargo doc --locked --workspace --no-deps --quiet

lints: ## check the lints of clippy
	cargo clippy --locked --workspace --all-targets --features node/mutants,paxos/mutants,journal/mutants --quiet -- -D warnings

script-lints: ## check Python with ruff, and shell with shellcheck
	@.ci/setup lint
	.ci/lint-scripts

check: style script-lints lints docs ## check format, lints and docs, without running tests

test: quick-setup $(if $(TESTS),compile-dev) ## run the quick suite: unit tests, simulators, killed nodes, a cluster over ssh; TESTS=text runs any tests with this name instead
	@$(if $(TESTS),.ci/skips .ci/tests $(TESTS),.ci/quick-tests)

# Skipped tests are listed at the end, with the reasons. With PAXOS_REQUIRE=all, a skipped test is a failure.
test-full: test-setup compile-dev ## run all tests except the long runs: test hosts, mutants, Redis, browsers, Docker (needs root, and installs about 35 packages)
	@.ci/skips .ci/tests $(if $(SUITE),--suite '$(SUITE)')

test-dist: test-setup compile-dev compile-dist ## test the optimised programs of `make dist`: their packages, a cluster with both processors, and the node under all faults (needs root)
	@for arch in $(ARCH); do .ci/setup emulate $$arch; done
	@PAXOS_DIST_BIN='$(abspath $(DIST_BIN))' .ci/skips .ci/tests scenarios::packages::
	@NEMESIS_NODE='$(abspath $(FASTEST))' $(SCRIPTS)/nemesis

FRESH_PARTS = $(or $(ONLY),package source test ssh debian)
test-fresh: $(if $(filter package,$(FRESH_PARTS)),test-setup compile-dev dist) ## run the lines of README on a clean Debian (needs root); ONLY='package source test ssh debian' selects
	@$(SCRIPTS)/fresh '$(DEV)' '$(DIST)' $(FRESH_PARTS)

.PHONY: test-arm
test-arm: compile ## check under emulation that ARM computes the same bytes: golden log, scripts, a mixed cluster; ARM_NODE=another paxos-node
	@$(SCRIPTS)/test-arm $(if $(ARM_NODE),'$(ARM_NODE)')

quick-setup:
	@.ci/setup test

test-setup:
	@.ci/setup full

# Takes hours. Each part can also run alone. .github/workflows/long.yml runs them every night.
test-long: ## run all tests, also those that take hours: the optimised build, 100 000 new seeds, all models and mutants, 10 minutes of faults, soak, all measurements
	@.ci/setup long
	$(MAKE) test-full SUITE=all FROM=$$(date +%s)00000
	$(MAKE) test-dist
	$(MAKE) test-fresh
	$(MAKE) sim SEEDS=100000 PROFILE=sim FROM=$$(date +%s)00000
	$(MAKE) test-arm
	$(MAKE) model
	$(MAKE) mutants
	$(MAKE) nemesis SECONDS=600
	$(MAKE) nemesis SECONDS=600 BROKEN=ReportedValuesAreAdopted
	$(MAKE) compat
	$(MAKE) compat GATEWAY=1
	$(MAKE) failover CHECK=1
	$(MAKE) move
	$(MAKE) soak
	$(MAKE) measures
