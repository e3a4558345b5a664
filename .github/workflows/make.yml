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
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The image has only rustup's minimal profile.
      - run: rustup component add clippy rustfmt
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # A release is built without a cache, which another run could have poisoned.
      - if: inputs.artifact == ''
        uses: actions/cache@v4
        with:
          path: ~/.cache/etcd-syncer
          key: tools-${{ runner.arch }}-${{ hashFiles('tests/tools/tool.sh', 'tests/tools/*/install.sh', 'tests/kubernetes/install.sh', 'tests/kubernetes/control-plane.sh', 'tests/kubernetes/tools.sh') }}
      - run: xargs make <<< "$ARGUMENTS"
        shell: bash
        env:
          ARGUMENTS: ${{ inputs.arguments }}
      - if: inputs.artifact != ''
        uses: actions/upload-artifact@v4
        with:
          name: ${{ inputs.artifact }}
          path: target/dist/etcd-syncer*
          if-no-files-found: error
