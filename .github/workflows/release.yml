name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  TAG: ${{ github.ref_name }}
  IMAGE: ${{ vars.IMAGE }}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  check:
    uses: ./.github/workflows/run.yml
    with:
      jobs: release
      minutes: 360

  arm64:
    runs-on: ubuntu-latest
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: .ci/release "$TAG" arm64 chart
      - uses: actions/upload-artifact@v6
        with:
          name: packages-arm64
          path: target/dist-packages/hstore*
          if-no-files-found: error
          overwrite: true

  publish:
    needs: [ci, check, arm64]
    runs-on: ubuntu-latest
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          pattern: packages-*
          merge-multiple: true
          path: target/dist-packages
      - uses: docker/setup-qemu-action@v4
      - uses: docker/setup-buildx-action@v4
      - run: .ci/release "$TAG" images checksums publish
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN || github.token }}
