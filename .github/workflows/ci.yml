name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  run:
    strategy:
      fail-fast: false
      matrix:
        jobs: [tests, simulator, lints, kills clients, suites, upgrade packages]
    uses: ./.github/workflows/run.yml
    with:
      jobs: ${{ matrix.jobs }}
