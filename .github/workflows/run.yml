name: Run

on:
  workflow_call:
    inputs:
      jobs:
        description: The arguments of .ci/run
        type: string
        required: true
      minutes:
        description: The time limit
        type: number
        default: 60

permissions:
  contents: read

jobs:
  run:
    name: ${{ inputs.jobs }}
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: rust:1.95-bookworm
      # The tests create namespaces, and mount loop devices on a file system that is not an overlay.
      options: --privileged --init --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          # The API check and the upgrade read the releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: echo "$JOBS" | xargs .ci/run
        env:
          JOBS: ${{ inputs.jobs }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs of ${{ inputs.jobs }}
          path: |
            target/ci
            target/test-times*.tsv
