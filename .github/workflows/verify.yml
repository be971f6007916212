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
      image: rust:1.100.1-bookworm
      options: --privileged --init
      volumes:
        - /tmp
    env:
      # Pinned, because `verify` denies warnings and each new Rust adds some.
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The history has the last release, and decides which tests a deadline leaves out.
          fetch-depth: 0
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install the Python of the checks, which is newer than Debian's
        run: |
          micromamba create --yes --prefix /opt/python --override-channels --channel conda-forge \
            "python=$(cat .python-version)" pip
          echo /opt/python/bin >> "$GITHUB_PATH"
      - name: Let root use the checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ inputs.name }}
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: .ci/run ${{ inputs.parts }} ${{ inputs.options }}
