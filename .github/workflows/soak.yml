name: soak

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # A new advisory needs no new commit.
  advisories:
    uses: ./.github/workflows/make.yml
    with:
      arguments: lint ADVISORIES=required

  soak:
    strategy:
      fail-fast: false
      matrix:
        # `long` repeats the checks of a change. `kubernetes` needs cgroup v1, which the runners lack.
        part: [faults, timings, bounds, versions, workloads, leases, losses, interruptions, histories, simulation, archive]
    uses: ./.github/workflows/make.yml
    with:
      arguments: soak PARTS=${{ matrix.part }}
