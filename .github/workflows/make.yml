# Runs make targets on the distribution that the tests and the measurements use.
name: make

on:
  workflow_call:
    inputs:
      arguments:
        description: The targets and variables for make.
        required: true
        type: string
      runner:
        default: ubuntu-24.04
        type: string
      artifact:
        description: If set, the files of the release are uploaded under this name.
        default: ""
        type: string

permissions:
  contents: read

jobs:
  make:
    runs-on: ${{ inputs.runner }}
    container:
      image: rust:1.95-bookworm
      # The tests create network and mount namespaces.
      options: --privileged --init
    env:
      CARGO_INCREMENTAL: "0"
      # The runner's user owns the checkout, and the container runs as root.
      GIT_CONFIG_COUNT: "1"
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      # The static binary contains this glibc, and the image may be older than its last security update.
      - run: apt-get update && apt-get install --yes --only-upgrade libc6 libc6-dev
      # The image has only rustup's minimal profile.
      - run: rustup component add clippy rustfmt
      - uses: actions/setup-go@b7ad1dad31e06c5925ef5d2fc7ad053ef454303e # v7.0.0
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-node@820762786026740c76f36085b0efc47a31fe5020 # v7.0.0
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      # A release is built without a cache, which another run could have poisoned.
      - if: inputs.artifact == ''
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: ~/.cache/etcd-syncer
          key: tools-${{ runner.arch }}-${{ hashFiles('tests/tools/tool.sh', 'tests/tools/*/install.sh', 'tests/kubernetes/install.sh', 'tests/kubernetes/control-plane.sh', 'tests/kubernetes/tools.sh') }}
      - run: xargs make <<< "$ARGUMENTS"
        shell: bash
        env:
          ARGUMENTS: ${{ inputs.arguments }}
      - if: inputs.artifact != ''
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: ${{ inputs.artifact }}
          path: target/dist/etcd-syncer*
          if-no-files-found: error
