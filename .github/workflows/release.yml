# Turns a version tag into a release: see CONTRIBUTING.md#releasing.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

# Two releases must not race for the image's tag `latest`.
concurrency: release

env:
  RUSTUP_TOOLCHAIN: "1.100"
  # The Cargo profile of the archives and the image.
  PROFILE: dist
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  tag:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
      - run: .ci/dist/check-tag "$GITHUB_REF_NAME" "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
      # Otherwise, the last job would fail after the image and the archives have been published.
      - name: Require the token of crates.io
        env:
          HAS_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN != '' }}
        run: |
          if [ "$HAS_TOKEN" != true ]; then
            echo "the Actions secret CARGO_REGISTRY_TOKEN is missing: add it, and rerun this job" >&2
            exit 1
          fi

  checks:
    name: ${{ matrix.stage }}
    needs: tag
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      matrix:
        stage: [gate, package]
    steps:
      - uses: actions/checkout@v7
        with:
          # The previous release is built from the history.
          fetch-depth: 0
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile default
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny,cargo-nextest
      # Root creates namespaces, mounts file systems and acts as other users.
      - name: .ci/run ${{ matrix.stage }}
        run: sudo -E env "PATH=$PATH" "HOME=$HOME" PIP_BREAK_SYSTEM_PACKAGES=1 .ci/run ${{ matrix.stage }}

  archives:
    needs: checks
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: .ci/dist/archive "$PROFILE"
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: target/archives
          if-no-files-found: error

  images:
    needs: archives
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
      packages: write
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v7
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - run: .ci/dist/image push "$IMAGE" "$GITHUB_REF_NAME" "$PROFILE"

  release:
    needs: images
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          path: target/archives
          merge-multiple: true
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
      - run: .ci/dist/image join "$IMAGE" "$GITHUB_REF_NAME" amd64 arm64
      - run: >-
          gh release create "$GITHUB_REF_NAME" target/archives/* --verify-tag --notes
          "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

  # This comes last, because a version on crates.io can never be replaced.
  crate:
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo publish --locked -p raft-once
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
