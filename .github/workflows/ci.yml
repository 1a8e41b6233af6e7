name: CI

on:
  push: { branches: [main] }
  pull_request:
  schedule: [{ cron: '17 2 * * *' }]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  gate:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      # Tests build earlier releases from their commits.
      - uses: actions/checkout@v5
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: actions/setup-node@v5
        with: { node-version: 24, cache: npm }
      - run: .ci/run

  sweeps:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: actions/setup-node@v5
        with: { node-version: 24, cache: npm }
      - run: .ci/run sweeps

  new-seeds:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    env:
      SEEDS: 1000
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/setup-node@v5
        with: { node-version: 24, cache: npm }
      # Each run has its own seeds, above those of the tests. A rerun repeats them.
      - name: Simulate
        run: |
          from=$((GITHUB_RUN_NUMBER * 100000))
          echo "$SEEDS seeds from $from. Replay a failed one at commit $GITHUB_SHA, on Node.js $(node --version)."
          npm run --silent sim -- --from "$from" --seeds "$SEEDS"
