# Runs parts of `cargo xtask verify` for the other workflows.
name: Verify

on:
  workflow_call:
    inputs:
      name: { type: string, required: true }
      parts: { type: string, required: true }
      options: { type: string, default: "" }
      timeout-minutes: { type: number, required: true }

permissions:
  contents: read

jobs:
  verify:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.timeout-minutes }}
    # The tests need root and Debian's packages. They create namespaces and containers, whose
    # overlays cannot be on the overlay of this container.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init
      volumes:
        - /tmp
    env:
      # Pinned, because `verify` denies warnings and each new Rust adds some.
      RUSTUP_TOOLCHAIN: 1.95.0
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The history has the last release, and decides which tests a deadline leaves out.
          fetch-depth: 0
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Let root use the checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ inputs.name }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/run ${{ inputs.parts }} ${{ inputs.options }}
