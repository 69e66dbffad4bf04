name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # As root on Debian, .ci/run installs what the tests need. The init process reaps the nodes that tests kill.
    container:
      image: rust:1.95-bookworm
      options: --init
    env:
      CI_CACHE_DIR: /var/cache/quorate-ci
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds earlier releases from the history.
          fetch-depth: 0
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: actions/cache@v4
        with:
          path: ${{ env.CI_CACHE_DIR }}
          key: ci-${{ hashFiles('Cargo.*', 'tests/upgrade/*') }}
          restore-keys: ci-
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: .ci/run
