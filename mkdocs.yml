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
  - The first day:
      - Install: install.md
      - Access: access.md
      - Docker and Kubernetes: containers.md
      - Backups: backups.md
      - Monitoring: monitoring.md
  - Something is wrong:
      - Troubleshooting: troubleshooting.md
      - Follow a failing request: why.md
      - What happened last night: timeline.md
      - Clients cannot connect: client-paths.md
      - Verify stored messages: verify.md
      - Repairs: repairs.md
      - The data of a node: node-data.md
      - The systemd unit: units.md
      - Stops, starts and restore points: restore-points.md
      - Support bundles: bundles.md
  - Routine work:
      - Maintenance: maintenance.md
      - Renew certificates: certificates.md
      - From one instance to three: from-one-to-three.md
  - Disaster:
      - Restore: restore.md
      - How clusters lose data: keeping-data.md
  - Reference:
      - Options and exit status: options.md
      - Inventory: inventory.md
      - Access:
          - Access to NATS: reference/access.md
          - Access to hosts: reference/hosts.md
          - Containers: reference/containers.md
      - Diagnosis:
          - Settings, symptoms and logs: reference/diagnosis.md
          - Failing requests: reference/why.md
          - Client connections: reference/client-paths.md
          - Support bundles: reference/bundles.md
          - Metrics and SARIF: reference/monitoring.md
      - Repairs:
          - Actions and refusals: reference/repairs.md
          - Remedies in a report: reference/remedies.md
          - Scaling streams: reference/scaling.md
          - The data of a node: reference/node-data.md
          - Copies of a stream: reference/stream-copies.md
      - Operations:
          - Maintenance: reference/maintenance.md
          - Joining nodes: reference/join.md
          - Backups: reference/backups.md
          - Restore: reference/restore.md
      - Limits: limits.md
      - Measurements: measurements.md
  - Development:
      - Write a check: writing-a-check.md
      - Write a repair: writing-a-repair.md
      - From a response to an undo: development/walkthrough.md
      - Add a field of evidence: development/evidence.md
      - Tests: development/testing.md
      - Repeat a measurement: development/measuring.md
      - Design: development/design.md
      - Observations on real servers: development/nats-observations.md
  - Generated reference:
      - Checks: reference/checks.md
      - Checks by symptom: reference/symptoms.md
      - Tests of the checks: proofs.md
      - API for checks and repairs: reference/api.md
      - Licences: reference/licences.md
