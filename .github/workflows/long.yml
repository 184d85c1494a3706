# The parts of `make test-long`, each on a machine of its own. The simulators, the nemesis and the property
# tests take their seeds from the clock, so each night tests new cases. A failure prints the command that
# repeats it.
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
        target:
          - test-full SUITE=all FROM=$(date +%s)00000
          - test-dist
          - test-fresh
          - sim SEEDS=100000 PROFILE=sim FROM=$(date +%s)00000
          - test-arm
          - model
          - mutants
          - nemesis SECONDS=600
          - nemesis SECONDS=600 BROKEN=ReportedValuesAreAdopted
          - compat
          - compat GATEWAY=1
          - failover CHECK=1
          - move
          - soak
          - measures
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/as-root
        with:
          command: .ci/setup long; PAXOS_REQUIRE=all make ${{ matrix.target }}
