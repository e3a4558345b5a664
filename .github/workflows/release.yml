name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    uses: ./.github/workflows/make.yml
    with:
      runner: ${{ matrix.runner }}
      arguments: gate ADVISORIES=required IMAGE_REPOSITORY=ghcr.io/${{ github.repository }}
      artifact: release-${{ matrix.runner }}

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: write
      id-token: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Both artifacts have the chart and the notices, so one download must follow the other.
      - uses: actions/download-artifact@v5
        with:
          name: release-ubuntu-24.04-arm
          path: target/dist
      - uses: actions/download-artifact@v5
        with:
          name: release-ubuntu-24.04
          path: target/dist
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: target/dist/etcd-syncer*
      - run: skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - run: make publish TAG="$GITHUB_REF_NAME"
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
