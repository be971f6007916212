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
            options: --within 60m
    uses: ./.github/workflows/verify.yml
    with:
      name: ${{ matrix.name }}
      parts: ${{ matrix.parts }}
      options: ${{ matrix.options }}
      timeout-minutes: 90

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
