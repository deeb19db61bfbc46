name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

env:
  # The lint stage reads rustdoc JSON, whose format changes with the compiler.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  linux:
    name: ${{ matrix.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        # The scheduled run adds the stages of `.ci/run long`.
        stage: >-
          ${{ fromJSON(github.event_name == 'schedule'
          && '["gate", "slow", "bugs", "seeds", "fuzz", "features", "newest", "platforms", "releases", "system", "package", "dist", "benches"]'
          || '["gate"]') }}
    steps:
      - uses: actions/checkout@v7
        with:
          # The latest release's programs and samples come from the history.
          fetch-depth: 0
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile default
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny,cargo-nextest
      - uses: mamba-org/setup-micromamba@v3
        if: matrix.stage == 'system' || matrix.stage == 'dist'
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.stage }}
      # Root creates namespaces, mounts file systems and acts as other users.
      - name: .ci/run ${{ matrix.stage }}
        run: sudo -E env "PATH=$PATH" "HOME=$HOME" PIP_BREAK_SYSTEM_PACKAGES=1 .ci/run ${{ matrix.stage }}
      - name: Hand the build artifacts back to the cache
        if: always()
        run: sudo chown -R "$USER" . ~/.cargo ~/.rustup

  # Not in .ci/run, because a new advisory fails every commit, and its database needs GitHub.
  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny
      - run: cargo deny --locked check advisories

  # A report for the reviewer: the changelog must have a step for each break of the manual.
  semver:
    runs-on: ubuntu-24.04
    continue-on-error: true
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-semver-checks
      - run: >-
          cargo semver-checks -p raft-once --release-type minor
          --only-explicit-features --features jobs,testing,uuid
          --baseline-rev "$(tail -n 1 tests/released/commits.txt | cut -d ' ' -f 2)"

  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
      - run: cargo run --locked --example cluster
      - run: cargo test --locked --no-fail-fast
      - run: cargo test --locked --no-fail-fast --lib
      - run: cargo test --locked --all-features --bin once --test cli --test library

  windows:
    runs-on: windows-2025
    timeout-minutes: 90
    steps:
      # Tests compare files with their expected bytes.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v7
      - run: rustup toolchain install $env:RUSTUP_TOOLCHAIN --profile minimal
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked --no-fail-fast
      - run: cargo test --locked --no-fail-fast --lib

  nightly:
    name: ${{ matrix.name }}
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: planted bugs
            # The power cuts mount file systems.
            run: >-
              sudo apt-get install -y xfsprogs &&
              sudo -E env "PATH=$PATH" "HOME=$HOME" .ci/replay-bugs
          - name: simulator
            run: >-
              RAFT_ONCE_SIM_FIRST=$((GITHUB_RUN_NUMBER * 10000)) RAFT_ONCE_SIM_SEEDS=10000
              cargo test --locked --profile bench --lib no_mix_of_faults
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: ${{ matrix.run }}
