# The parts of `cargo xtask verify --all` that take hours. A release waits for them.
name: Slow checks

on:
  schedule:
    - cron: "43 2 * * 6"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  verify:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        # With the parts of ci.yml, these are all. A test in xtask checks that.
        include:
          - name: long-tests
            parts: long-tests
          - name: soak
            parts: soak
          - name: simulator
            parts: seeded-bugs seeds
          - name: others
            parts: documentation doc-tests benches burn-in
    uses: ./.github/workflows/verify.yml
    with:
      name: ${{ matrix.name }}
      parts: ${{ matrix.parts }}
      timeout-minutes: 360
