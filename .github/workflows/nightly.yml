name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  run:
    strategy:
      fail-fast: false
      matrix:
        # A job may take six hours, which is too little for the whole soak.
        jobs: [advisories, soak-sim, soak-faults, release]
    uses: ./.github/workflows/run.yml
    with:
      jobs: ${{ matrix.jobs }}
      minutes: 360

  unstable:
    uses: ./.github/workflows/run.yml
    with:
      jobs: suites clients
      unstable-mirror: ""
