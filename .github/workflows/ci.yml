name: CI

on:
  push:
    branches: [main]
  pull_request:
  # These two run `.ci/run full`. A release depends on that.
  schedule:
    - cron: "23 1 * * *"
  workflow_call:
    inputs:
      full: {type: boolean, default: true}

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ (inputs.full || github.event_name == 'schedule') && 360 || 90 }}
    # As root on Debian, .ci/run installs what the tests need. The init process reaps the nodes that tests kill.
    # The tests of cut links and full disks need network namespaces and mounts.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    env:
      CI_CACHE_DIR: /var/cache/quorate-ci
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade test builds earlier releases from the history.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      # For Valkey, and for other versions of Redis.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/cache@v6
        with:
          path: ${{ env.CI_CACHE_DIR }}
          key: ci-${{ hashFiles('Cargo.*', 'tests/upgrade/*') }}
          restore-keys: ci-
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: .ci/run ${{ (inputs.full || github.event_name == 'schedule') && 'full' || '' }}

  # The other platforms of a release must compile.
  platforms:
    strategy:
      matrix:
        runner: [ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install 1.100 --profile minimal && cargo +1.100 check --locked --bin quorate
