site_name: symphony-doctor
site_description: Finds the root cause when a Symphony cluster misbehaves, and repairs it.
docs_dir: docs
site_dir: site
use_directory_urls: false
theme:
  name: material
  font: false  # a page fetches nothing from elsewhere
  features: [navigation.indexes, navigation.top, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: indigo
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: indigo
      toggle: {icon: material/weather-sunny, name: Light}
plugins: [search]
markdown_extensions: [admonition, toc]
hooks: [tools/site_hooks.py]
exclude_docs: |
  specification-entries.toml
# pages also lead to files of the repository that are not part of the site; tests/unit/test_docs.py checks these links
validation:
  links: {not_found: info, anchors: warn}
  nav: {omitted_files: ignore}
nav:
  - Start: index.md
  - Install: install.md
  - From one instance to three: from-one-to-three.md
  - Diagnose:
      - Access: access.md
      - Options and exit status: options.md
      - Input files and their limits: input.md
      - Start from a complaint: why.md
      - Troubleshooting: troubleshooting.md
      - What happened last night: timeline.md
      - Probe the cluster as a client: probe.md
      - Verify stored messages: verify.md
      - Problems without a known cause: complaints.md
      - Inventory: inventory.md
      - Nodes on other hosts: ssh.md
      - Nodes in Docker and Kubernetes: containers.md
      - TLS: tls.md
      - Symphony itself: symphony.md
      - The way that clients go: client-paths.md
      - Load balancer files: load-balancers.md
  - Repair and maintain:
      - Repairs: repairs.md
      - Room for more replicas: preflight.md
      - Backups: backups.md
      - Maintenance: maintenance.md
      - How clusters lose data: keeping-data.md
  - Support bundles: bundles.md
  - Monitoring:
      - Monitoring systems: monitoring.md
      - SARIF: sarif.md
  - Checks: rules/index.md
  - Limits: limits.md
  - Development:
      - Write a check: writing-a-check.md
      - Tests and recordings: development/testing.md
      - Tests of the checks: proofs.md
      - Sources that disagree: development/believed.md
      - Observations on real servers: development/nats-observations.md
      - The client for changes: development/client.md
      - Guarantees: development/guarantees.md
      - Chaos: development/chaos.md
      - Public reports: development/public-reports.md
      - Outages: development/outages.md
      - Remedies: development/remedies.md
      - Repairs: development/healing.md
      - Untidy data: development/untidy-data.md
      - Fuzzing: development/fuzzing.md
      - Damaged blocks: development/damage.md
      - Mutation: development/mutation.md
      - Licences: reference/licences.md
