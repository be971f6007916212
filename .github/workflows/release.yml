name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  slow:
    uses: ./.github/workflows/slow.yml

  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container: rust:1.100.1-bookworm
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        run: |
          version=$(cargo pkgid --package muster | sed 's/.*[#@]//')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "error: the tag is $GITHUB_REF_NAME, but Cargo.toml has the version $version" >&2
            exit 1
          fi
      - run: apt-get update -qq && apt-get install -qq --no-install-recommends python3-venv
      - run: cargo xtask dist
      - name: Run a job with the packaged program
        run: |
          dpkg -i target/dist/*.deb
          cd "$(mktemp -d)"
          muster run --nproc-per-node 2 --no-install -- uname -m
          muster down
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/dist
          if-no-files-found: error

  # Only this job may write, and it runs no code of the repository or its dependencies.
  release:
    needs: [ci, slow, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: packages-*
          merge-multiple: true
      - run: sha256sum -- muster* > SHA256SUMS
      - name: Create a draft with the packages
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: >-
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag
          --title "Muster ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." muster* SHA256SUMS
