# Checks Cargo.lock against the RustSec database. A release depends on this. Exceptions are in deny.toml.
name: Advisories

on:
  push:
    branches: [main]
  pull_request:
  # An advisory can appear while nothing here changes.
  schedule:
    - cron: "17 5 * * 1"
  workflow_call:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: rust:1.100-trixie
    steps:
      - uses: actions/checkout@v7
      - run: cargo install --locked --debug cargo-deny --version 0.22.3
      # It downloads the database, and fails if it cannot.
      - run: cargo deny --locked check advisories
