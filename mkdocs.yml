# The documentation as a site; `scripts/site` builds it. Pages are named by their paths in the repository.
site_name: aft
site_description: Read-atomic transactions for serverless functions
docs_dir: docs/site/static
site_dir: target/site
hooks: [docs/site/hooks.py]
watch: [docs, python/README.md, README.md]
strict: true

nav:
  - Start:
      - Overview: README.md
      - What goes wrong: docs/why.md
      - When not to use aft: docs/when-not.md
      - Install: docs/install.md
      - Tutorial: docs/tutorial.md
  - How to:
      - Handlers, as on Lambda: docs/how-to/handler.md
      - FastAPI: docs/how-to/fastapi.md
      - One transaction on several nodes: docs/how-to/dag.md
      - Queues, cron jobs, sagas: docs/recipes.md
      - Cloudburst: docs/cloudburst.md
      - Move over from the original AFT: docs/from-the-original.md
  - Clients:
      - Python: python/README.md
      - DAGs in Python: docs/dags.md
      - Python over the network: docs/python-network.md
      - TypeScript: docs/typescript.md
      - Rust: docs/rust.md
      - HTTP: docs/http.md
      - gRPC: docs/grpc.md
      - Node.js, Go and Java: examples/grpc/README.md
  - Operate:
      - Operations: docs/operations.md
      - Watch a daemon: docs/observability.md
      - Load your data: docs/load.md
      - Back up and move: docs/backup.md
      - Run a cluster: docs/cluster.md
      - Stores: docs/stores.md
      - Garbage collection: docs/garbage.md
      - Load balancer: docs/load-balancer.md
      - Scaling: docs/scaling.md
      - Security: SECURITY.md
  - Reference:
      - Configuration: docs/configuration.md
      - Errors: docs/errors.md
      - Log events: docs/log-events.md
      - Python API: docs/python-api.md
      - The batched request: docs/transact.md
      - Protocol of the socket: docs/calls.md
      - Compatibility: docs/compatibility.md
      - Formats and versions: docs/formats.md
      - Glossary: docs/glossary.md
      - Changelog: CHANGELOG.md
  - Design:
      - The algorithm: ALGORITHM.md
      - Architecture: ARCHITECTURE.md
      - Comparison with the paper: docs/paper.md
      - Measurements:
          - Overview: docs/measurements/README.md
          - docs/measurements/latency.md
          - docs/measurements/scaling.md
          - docs/measurements/garbage.md
          - docs/measurements/python.md
          - docs/measurements/soak.md
      - Decisions:
          - Overview: docs/decisions/README.md
          - docs/decisions/0001-state-machine-without-io.md
          - docs/decisions/0002-consensus-over-two-objects-on-anna.md
          - docs/decisions/0003-a-log-for-each-process.md
          - docs/decisions/0004-a-unix-socket-beside-zeromq.md
          - docs/decisions/0005-the-embedded-engine.md
          - docs/decisions/0006-no-prepared-participants.md
          - docs/decisions/0007-one-engine-for-single-objects.md
          - docs/decisions/0008-the-log-in-postgresql.md
  - Contribute:
      - Contributing: CONTRIBUTING.md
      - Adding a store: docs/adding-a-store.md
      - Stores of earlier versions: tests/fixtures/README.md
      - Simulated seeds: docs/campaign.md
      - Mutants: docs/mutants.md

# With `strict`, each warning fails the build.
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false
  favicon: icon.svg
  icon: {logo: material/swap-horizontal-bold}
  features:
    - content.code.copy
    - navigation.footer
    - navigation.tabs
    - navigation.top
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark colours}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light colours}
extra_css: [site.css]

markdown_extensions:
  - tables
  - toc: {permalink: true, toc_depth: 3}
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
