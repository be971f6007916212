name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  verify:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        # Together, these are the parts of `cargo xtask verify`. A test in xtask checks that.
        include:
          - name: lint
            parts: lint formatting generated-code python javascript manual licenses
          - name: clippy
            parts: clippy
          - name: tests
            parts: build tests
    runs-on: ubuntu-24.04
    timeout-minutes: 90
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
          key: ${{ matrix.name }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/run ${{ matrix.parts }}

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      # The `rust-version` of Cargo.toml.
      RUSTUP_TOOLCHAIN: 1.90.0
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: cargo check --locked --workspace --all-targets
