# `make help` lists the targets. `cargo xtask --help` lists the development tools.
SERVERS ?= 3
CLIENTS ?= 1
CONFIG  ?= default
# The inventory of real hosts. It can only be set on make's command line, so that an environment variable
# cannot point a local target at production.
HOSTS :=
# Change these to run two Compose projects on one machine.
PROJECT     ?= paxos
PROJECT_DIR ?= .run/compose

# Binaries that leave this machine are optimized and static. All others share their build with the tests.
FOR_DOCKER := $(filter gen up,$(MAKECMDGOALS))
PROFILE    := $(if $(HOSTS)$(FOR_DOCKER),release,dev)
EXTRA_BINARIES := $(if $(FOR_DOCKER),xtask)
ARCH       := $(shell uname -m)
TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)
# Huge pages cut compile time by a tenth. Some systems enable them only on request.
CARGO := MALLOC_CONF=thp:always cargo
BINARIES := $(addprefix --bin ,paxosctl paxos-node paxos-host $(EXTRA_BINARIES))

ifeq ($(PROFILE),dev)
BIN   := $(TARGET_DIR)/debug
BUILD := $(CARGO) build --locked $(BINARIES)
DEV_NOTE := echo 'note: this is a debug build (dev profile); PROFILE=release is faster' >&2
else
BIN   := $(TARGET_DIR)/$(ARCH)-unknown-linux-gnu/$(PROFILE)
# `--target` stops the flag from applying to procedural macros. Listing the packages excludes test-only features.
BUILD := RUSTFLAGS='-C target-feature=+crt-static' $(CARGO) build --locked --profile '$(PROFILE)' \
         --target $(ARCH)-unknown-linux-gnu -p node -p ctl -p paxos-host -p xtask $(BINARIES)
endif
CTL := '$(BIN)/paxosctl'
# option NAME, VALUE: expands to a command-line option, or to nothing if the value is empty.
option = $(if $(2),--$(1) '$(2)')

.PHONY: help compile clean run gen up down kill show ssh_up ssh_show ssh_down ssh_clean ssh-setup \
        test test-full check style script-lints lints docs dist
.NOTPARALLEL:

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z_-]+:.*## / { printf "  %-10s %s\n", $$1, $$2 }' Makefile
	@echo 'Benchmarks, test hosts, simulators and other tools: cargo xtask --help'

compile: ## build paxosctl, paxos-node and paxos-host into target/debug; PROFILE=release builds static binaries for real hosts
	@.ci/setup build
	$(BUILD)
	$(if $(filter compile,$(MAKECMDGOALS)),@echo 'the binaries are in $(BIN)' >&2)

# A cluster can outlive the `.run` of its checkout.
clean: $(if $(wildcard .run/ssh)$(shell grep -lsxF "$$(pwd -P)" /var/tmp/paxos-ssh-*/checkout),ssh_clean) ## delete all builds and all local cluster data
	cargo clean
	rm -rf .run .monitor dist

run: compile ## run SERVERS nodes, a gateway and CLIENTS clients locally, until Ctrl-C or for DURATION=20s; CHAOS=1 injects faults
	@$(DEV_NOTE)
	@$(CTL) run --servers '$(SERVERS)' --clients '$(CLIENTS)' --config '$(CONFIG)' \
	  $(call option,duration,$(DURATION)) $(call option,base-port,$(BASE_PORT)) $(call option,seed,$(SEED)) \
	  $(if $(KEEP),--keep) $(if $(CHAOS),--chaos) $(if $(STEADY),--steady)

# Compose v2 is a docker plugin. Debian's version 1.29 is a separate command.
COMPOSE = $$(docker compose version >/dev/null 2>&1 && echo 'docker compose' || echo docker-compose) \
          -p '$(PROJECT)' --project-directory '$(PROJECT_DIR)' -f '$(PROJECT_DIR)/docker-compose.yml'
NO_PROJECT = { [ ! -e '$(PROJECT_DIR)/docker-compose.yml' ] && echo 'there are no containers; `make up` starts them'; }

gen: compile ## write the Docker Compose project for `make up` to .run/compose
	@'$(BIN)/xtask' compose --servers '$(SERVERS)' --clients '$(CLIENTS)' --config '$(CONFIG)' \
	  --out '$(PROJECT_DIR)' $(call option,base-port,$(BASE_PORT)) $(call option,network,$(NETWORK))

up: gen ## run SERVERS nodes and CLIENTS clients in Docker, each in its own container
	@$(COMPOSE) up -d --build

show: ## list the containers and networks created by `make up`
	@$(NO_PROJECT) || { $(COMPOSE) ps && echo && docker network ls --filter 'label=com.docker.compose.project=$(PROJECT)'; }

down: ## stop and remove the containers created by `make up`
	@$(NO_PROJECT) || { $(COMPOSE) down --timeout 20 --rmi all --remove-orphans && rm -rf '$(PROJECT_DIR)'; }

kill: ## kill the containers created by `make up` with SIGKILL, and remove them
	@$(NO_PROJECT) || { $(COMPOSE) kill; $(COMPOSE) down --timeout 0 --rmi all --remove-orphans && rm -rf '$(PROJECT_DIR)'; }

# In a terminal, paxosctl asks for confirmation before it restarts or stops nodes.
YES_IN_SCRIPTS := $$([ -t 0 ] && [ -t 2 ] || echo --yes)

# Any build of paxosctl can stop the local cluster, so this works even when the sources do not compile.
LOOPBACK = { $(CTL) loopback --help >/dev/null 2>&1 || $(BUILD); } && $(CTL) loopback

ssh-setup:
	@.ci/setup $(if $(HOSTS),ssh,loopback)

ssh_up: ssh-setup compile ## install and start a cluster over ssh: on this machine, or on HOSTS=inventory.toml
ifdef HOSTS
	@$(CTL) -i '$(HOSTS)' up $(YES_IN_SCRIPTS)
else
	@$(CTL) loopback up $(call option,base-port,$(BASE_PORT))
	@$(DEV_NOTE)
endif

ssh_show: $(if $(HOSTS),compile) ## show that cluster's health
	@$(if $(HOSTS),$(CTL) -i '$(HOSTS)' status -o wide,$(LOOPBACK) show)

ssh_down: $(if $(HOSTS),compile) ## stop that cluster and keep its data
	@$(if $(HOSTS),$(CTL) -i '$(HOSTS)' stop --all $(YES_IN_SCRIPTS),$(LOOPBACK) down)

ssh_clean: ## delete the cluster on this machine and its data; never touches HOSTS
	@$(LOOPBACK) clean

test: ## run `cargo test` and the quick end-to-end tests
	@.ci/setup test
	$(CARGO) test --locked --no-fail-fast --workspace --exclude e2e -- --quiet $(TESTS)
	@echo 'ok: all quick tests passed'

test-full: ## run all tests except the long runs, or those with TESTS=text in their name (needs root, installs about 35 packages)
	@.ci/setup build
	@$(CARGO) xtask test $(TESTS)

check: style script-lints lints docs ## run the next four checks

style: ## check the formatting
	cargo fmt --all --check

script-lints: ## lint Python with ruff and shell scripts with shellcheck
	@.ci/setup lint
	.ci/lint-scripts

lints: ## run clippy
	cargo clippy --locked --workspace --all-targets --quiet -- -D warnings

docs: ## check the doc comments, including their links
	RUSTDOCFLAGS='-D warnings' cargo doc --locked --workspace --no-deps --quiet

dist: ## build the packages for x86-64 and ARM, or only for ARCH=x86_64: binary, tarball, Debian package and wheel
	@.ci/setup dist
	@$(CARGO) xtask dist $(if $(filter command line,$(origin ARCH)),--arch '$(ARCH)')
