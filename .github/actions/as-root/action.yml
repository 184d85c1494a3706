name: Run as root
description: Installs Rust and nextest, and runs a command as root. The test hosts are network namespaces, so they need root.

inputs:
  command:
    description: The bash command to run
    required: true

runs:
  using: composite
  steps:
    - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      shell: bash
    - uses: taiki-e/install-action@v2
      with:
        tool: cargo-nextest
    - run: |
        sudo git config --system --add safe.directory "$PWD"
        sudo env PATH="$PATH" CARGO_HOME="$HOME/.cargo" RUSTUP_HOME="$HOME/.rustup" CI=true bash -exc "$COMMAND"
      shell: bash
      env:
        COMMAND: ${{ inputs.command }}
