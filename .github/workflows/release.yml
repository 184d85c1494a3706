# For a tag such as v0.1.0: runs the tests, builds packages for both architectures, and drafts a release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag matches the version
        run: |
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi

  test:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      matrix:
        command:
          - .ci/run
          - cargo xtask test-arm
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/as-root
        with:
          command: ${{ matrix.command }}

  pack:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/as-root
        with:
          command: export PAXOS_REQUIRE=all; make dist && cargo xtask test-dist && cargo xtask test-fresh package
      - name: Add the sources that the glibc license requires
        shell: bash
        run: |
          sudo apt-get install -y --no-install-recommends ubuntu-dev-tools
          sudo chown -R "$USER" dist
          git archive --prefix=paxosctl/ -o dist/source-paxosctl.tar.gz HEAD
          mkdir glibc
          grep -oP 'source package glibc \K\S+' dist/NOTICES.txt | sort -u |
            (cd glibc && xargs -n 1 pull-lp-source --download-only glibc)
          tar -cf dist/source-glibc.tar glibc
          cd dist
          rm paxosctl
          sha256sum source-* >> SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist

  run:
    needs: pack
    strategy:
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: sudo apt-get install -y ./paxosctl_*_"$(dpkg --print-architecture)".deb
      - run: paxosctl run --chaos --duration 60s

  draft:
    needs: [test, run]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: sha256sum --check --strict SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'CHANGELOG.md lists the changes.' ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
