# The documentation as a site; `scripts/checks/site` builds it. Pages are named by their paths in the repository.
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
      - How it works: docs/how-it-works.md
      - Guarantees: docs/guarantees.md
      - Install: docs/install.md
  - Cloudburst:
      - Your first application: docs/cloudburst.md
      - Move an existing Cloudburst: docs/cloudburst/move.md
      - Write functions: docs/cloudburst/functions.md
      - Call DAGs from Python: docs/cloudburst/client.md
      - Test your DAGs: docs/cloudburst/testing.md
      - Deploy and change a DAG: docs/cloudburst/versions.md
      - Call a DAG over HTTP: docs/cloudburst/http.md
      - See and cancel calls: docs/cloudburst/calls.md
      - Run on several machines: docs/cloudburst/deploy.md
      - On Redis or PostgreSQL: docs/cloudburst/stores.md
      - Handle failures: docs/cloudburst/failures.md
      - Options, differences and limits: docs/cloudburst/reference.md
      - Anna: docs/stores/anna.md
      - The ZeroMQ sockets: docs/zeromq.md
      - Move over from the original AFT: docs/from-the-original.md
  - Operate:
      - Run a cluster: docs/cluster.md
      - Kubernetes: docs/kubernetes.md
      - Operations: docs/operations.md
      - Monitoring: docs/observability.md
      - Load, back up and move: docs/data.md
      - Compatibility: docs/compatibility.md
      - Stores:
          - Overview: docs/stores.md
          - Embedded: docs/stores/embedded.md
          - Redis and Valkey: docs/stores/redis.md
          - PostgreSQL: docs/stores/postgres.md
          - DynamoDB: docs/stores/dynamodb.md
          - S3: docs/stores/s3.md
      - Security: SECURITY.md
      - Performance: docs/performance.md
  - Other platforms:
      - Transactions from Python: docs/tutorial.md
      - Chains and DAGs: docs/dags.md
      - Plans with aft.dag: docs/plans.md
      - Without a daemon: docs/library.md
      - Recipes: docs/recipes.md
      - Other features:
          - Jobs: docs/jobs.md
          - Beside your tables: docs/sql.md
          - Messages: docs/messages.md
          - Locks: docs/locks.md
          - Watch: docs/watch.md
  - Clients:
      - Python: python/README.md
      - TypeScript: docs/typescript.md
      - Rust: docs/rust.md
      - Side by side: docs/clients.md
      - HTTP: docs/http.md
      - The API: docs/api.md
      - Examples of gRPC: examples/grpc/README.md
  - Reference:
      - Configuration: docs/configuration.md
      - Errors: docs/errors.md
      - Log events: docs/log-events.md
      - Python API: docs/python-api.md
      - Formats: docs/formats.md
      - Glossary: docs/glossary.md
      - Changelog: CHANGELOG.md
  - Contribute:
      - Architecture: ARCHITECTURE.md
      - The algorithm: ALGORITHM.md
      - Adding a store: docs/adding-a-store.md
      - Contributing: CONTRIBUTING.md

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
