# `.ci/run` is the whole check. This workflow calls it, and adds what needs another compiler, the network or the night.
name: CI

on:
  push:
    branches: [main]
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
        python: ["3.10", "3.11", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v7.0.1
      - uses: actions/setup-python@v6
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
      - uses: actions/upload-artifact@v4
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
    name: Packages, built twice
    if: github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7.0.1
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - run: scripts/release
      - run: git clone . "$RUNNER_TEMP/again" && AFT_PROFILES=$PWD/target/profiles "$RUNNER_TEMP/again/scripts/release"
      - run: diff target/dist/SHA256SUMS "$RUNNER_TEMP/again/target/dist/SHA256SUMS"
      - run: sudo scripts/packaging/check-release

  # Also at night: a new advisory can concern a dependency that did not change.
  advisories:
    name: Security advisories
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7.0.1
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - run: cargo install --locked cargo-deny@0.19.0
      - run: cargo deny --workspace --all-features check advisories

  simulation:
    name: Simulation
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
