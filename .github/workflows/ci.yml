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
