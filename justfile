# Daily commands; `just --list` shows them.

# Run the first tests; `just test --all` runs all but the long ones
test *options:
    scripts/test {{options}}

# Before a release: all seeds, the long tests, the mutants, and the upgrade from the last release
test-long *parts:
    scripts/test-long {{parts}}

# Run all linters and type checkers
lint:
    scripts/checks/lint

# Everything CI runs
ci:
    .ci/run

# Format Rust and Python
fmt:
    cargo fmt
    scripts/checks/check-files --list --only format | cut -d ' ' -f 2- | xargs target/venv/bin/ruff format

# Run the simulator over many seeds
sim seeds="10000":
    cargo run --profile fast -- sim --seeds {{seeds}}

# DAGs over three nodes, without and with aft
quickstart:
    scripts/quickstart

# Measures aft beside its peers, and writes docs/performance.md.
benchmark:
    scripts/benchmark

# Show the documentation as a site
site:
    scripts/checks/site serve
