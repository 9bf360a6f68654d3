# `.ci/run` is the whole check. This workflow calls it, and adds what needs another compiler, the network or the night.
name: CI

on:
  push:
    branches: [main]
    tags: ["v[0-9]*", "[0-9]*"]
  pull_request:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}-${{ github.event_name }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    name: Tests and linters
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7.0.1
        with:
          # Tests take the clients of earlier releases from the history.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile default && rustup default stable
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: .ci/run

  upgrade:
    name: Nodes of the previous release
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7.0.1
        with:
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - run: scripts/test-upgrade

  # The job `ci` tests the client with the real sidecar, on one version of Python.
  pythons:
    name: Python ${{ matrix.python }}
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.10", "3.11", "3.13", "3.14", "3.15"]
    steps:
      - uses: actions/checkout@v7.0.1
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - run: python/tools/test-pythons python

  site:
    name: Site of the documentation
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7.0.1
      - run: scripts/checks/site
      - uses: actions/upload-artifact@v7
        with:
          name: site
          path: target/site

  minimum-rust:
    name: Oldest supported Rust
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7.0.1
      - name: Install the Rust version that Cargo.toml names
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          echo "RUSTUP_TOOLCHAIN=$version" >> "$GITHUB_ENV"
      - run: cargo check --locked --workspace --all-features

  image:
    name: Image and Compose file
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      COMPOSE_FILE: cluster/compose.yaml
    steps:
      - uses: actions/checkout@v7.0.1
      - run: docker compose build
      - run: docker compose up --wait --wait-timeout 300
      - name: A commit on one node reaches another node
        run: |
          docker compose exec -T node1 aft put greeting hello
          timeout 60 sh -c 'until docker compose exec -T node2 aft get greeting; do sleep 1; done'
      - if: failure()
        run: docker compose logs

  packages:
    name: Packages for ${{ matrix.arch }}, built twice
    if: github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    strategy:
      matrix:
        include:
          - {arch: x86_64, runner: ubuntu-24.04, systems: xenial jammy trixie}
          # The default mirror of Ubuntu has no arm64.
          - {arch: aarch64, runner: ubuntu-24.04-arm, systems: bookworm trixie}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v7.0.1
      - name: The tag names the version of Cargo.toml
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - run: scripts/release
      - run: git clone . "$RUNNER_TEMP/again" && AFT_PROFILES=$PWD/target/profiles "$RUNNER_TEMP/again/scripts/release"
      - run: diff target/dist/SHA256SUMS "$RUNNER_TEMP/again/target/dist/SHA256SUMS"
      - run: sudo scripts/packaging/check-release ${{ matrix.systems }}
      - name: Give each file a name that no other architecture has
        working-directory: target/dist
        env:
          ARCH: ${{ matrix.arch }}
        run: |
          stem=$(basename ./*.cdx.json .cdx.json)
          mv "$stem.cdx.json" "$stem-$ARCH.cdx.json"
          tar -czf "$stem-$ARCH-debug.tgz" aft.debug -C .. profiles
          rm aft.debug SHA256SUMS
          if [ "$ARCH" != x86_64 ]; then rm ./*-any.whl; fi
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - name: Pack the TypeScript client
        if: matrix.arch == 'x86_64'
        working-directory: clients/typescript
        run: npm ci && npm pack --pack-destination ../../target/dist
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.arch }}
          path: target/dist
          if-no-files-found: error

  release:
    name: Attach the packages to the release
    if: github.ref_type == 'tag'
    needs: [ci, upgrade, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7.0.1
      - uses: actions/download-artifact@v8
        with:
          pattern: packages-*
          merge-multiple: true
          path: dist
      - run: (cd dist && sha256sum -- *) > SHA256SUMS
      # The release may exist: from an earlier run, or because it has made the tag.
      - run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { is_wanted = $2 == version; next } is_wanted' CHANGELOG.md > notes.md
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md
          gh release upload "$GITHUB_REF_NAME" --clobber dist/* SHA256SUMS

  # Also at night: a new advisory can concern a dependency that did not change.
  advisories:
    name: Security advisories
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7.0.1
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - run: cargo install --locked cargo-deny@0.22.3
      - run: cargo deny --workspace --all-features check advisories

  long:
    name: Long checks, ${{ matrix.part }}
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [sim-anna, sim-stores, cloudburst, cloudburst-redis, cloudburst-postgres, kubernetes, chains, queue-and-stores, amazon, minio-dynoxide, clients, operations, releases, upgrade, mutants, costs]
    steps:
      - uses: actions/checkout@v7.0.1
        with:
          fetch-depth: 0
      - run: rustup toolchain install stable --profile default && rustup default stable
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      # The runner's conda installs MinIO, and further versions of PostgreSQL.
      - run: PATH=$PATH:$CONDA/bin scripts/test-long ${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-of-${{ matrix.part }}
          path: target/logs

  # A search, and no gate: it begins at a new seed each night, and no other job needs it.
  simulation:
    name: Fresh seeds
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7.0.1
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - run: scripts/testing/campaign --minutes 60
      # The report names the seeds that failed, and how to repeat them.
      - if: always()
        run: cat target/campaign/report.md >> "$GITHUB_STEP_SUMMARY"
