# `cargo xtask test-long` runs the same jobs locally. The simulators, the nemesis and the property
# tests derive their seeds from the clock, so every night covers new cases. A failure prints the command that
# reproduces it.
name: Long tests

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        command:
          - FROM=$(date +%s)00000 cargo xtask test --suite all
          - make docs
          - cargo xtask test-dist
          - cargo xtask test-fresh
          - cargo xtask sim --release --seeds 100000 --from "$(date +%s)00000"
          - cargo xtask test-arm
          - cargo xtask model
          - cargo xtask mutants
          - cargo xtask nemesis --seconds 600
          - cargo xtask nemesis --seconds 600 --broken ReportedValuesAreAdopted
          - cargo xtask compat
          - cargo xtask compat --gateway
          - cargo xtask compat --gateway heavy/full
          - cargo xtask failover --check
          - cargo xtask migrate
          - cargo xtask upgrade a2328ca6
          - cargo xtask upgrade d6b9cdf32
          - cargo xtask upgrade ede4e2dc
          - cargo xtask upgrade 628fd1606
          - make run PROFILE=release CLIENTS=256 DURATION=10m STEADY=1
          - cargo xtask measures
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The upgrade runs build earlier releases.
      - uses: ./.github/actions/as-root
        with:
          command: .ci/setup long; PAXOS_REQUIRE=all ${{ matrix.command }}
