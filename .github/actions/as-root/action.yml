name: Run as root
description: Installs Rust and nextest, and runs a command as root. The test hosts are network namespaces, so they need root.

inputs:
  command:
    description: The bash command to run
    required: true
  cache:
    description: The name under which the built dependencies are kept between runs. Without one, all is built afresh
    default: ''

runs:
  using: composite
  steps:
    - run: rustup toolchain install stable --profile minimal --component clippy,rustfmt
      shell: bash
    - uses: taiki-e/install-action@v2
      with:
        tool: cargo-nextest
    - uses: Swatinem/rust-cache@v2
      if: inputs.cache != ''
      with:
        shared-key: ${{ inputs.cache }}
        save-if: ${{ github.ref == 'refs/heads/main' }}
    - run: |
        sudo git config --system --add safe.directory "$PWD"
        sudo env PATH="$PATH" CARGO_HOME="$HOME/.cargo" RUSTUP_HOME="$HOME/.rustup" CI=true bash -exc "$COMMAND"
      shell: bash
      env:
        COMMAND: ${{ inputs.command }}
    # The cache is pruned and saved without root.
    - run: sudo chown -R "$USER" target "$HOME/.cargo"
      if: inputs.cache != ''
      shell: bash
