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
        jobs: [advisories, soak]
    uses: ./.github/workflows/run.yml
    with:
      jobs: ${{ matrix.jobs }}
      minutes: 360
