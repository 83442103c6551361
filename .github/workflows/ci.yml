name: ci

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *" # the slow tier; and vulnerabilities are published between commits too

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    # A bare Debian with Go, as root: .ci/run installs and starts the rest. Kafka's Java and Maven come by micromamba.
    container: golang:1.26-bookworm
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the pins and the API check name earlier commits
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
          generate-run-shell: false
      # The checkout belongs to another user than the container's root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run
        timeout-minutes: 120
      - if: github.event_name == 'schedule'
        run: make --keep-going test-slow test-servers

  govulncheck:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with:
          go-version: stable
      - run: make vulncheck
