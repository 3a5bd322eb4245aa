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
      unstable-mirror:
        description: The snapshot of Debian unstable that has etcd and the suites, or empty for today's
        type: string
        default: https://snapshot.debian.org/archive/debian/20261030T120000Z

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
      # The deployments need the root cgroup.
      options: >-
        --privileged --init --cgroupns host --volume /dev:/dev --volume /tmp
        --volume /usr/local/lib/android:/unused/android --volume /usr/share/dotnet:/unused/dotnet
    steps:
      # A hosted runner guarantees only 14 GB of disk.
      - if: runner.environment == 'github-hosted'
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@v6
        with:
          # The upgrade tests read the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - if: inputs.jobs == 'release'
        run: rustup target add aarch64-unknown-linux-gnu
      # A tag can read only the caches of the default branch, which the nightly run fills.
      - if: inputs.jobs == 'release' || contains(inputs.jobs, 'upgrade')
        uses: actions/cache@v5
        continue-on-error: true
        with:
          key: releases for ${{ inputs.jobs }} ${{ hashFiles('xtask/src/releases.rs') }}
          restore-keys: releases for ${{ inputs.jobs }}
          path: target/released/*/hstore-*
      - run: echo "$JOBS" | xargs .ci/run
        env:
          JOBS: ${{ inputs.jobs }}
          UNSTABLE_MIRROR: ${{ inputs.unstable-mirror }}
      - if: inputs.jobs == 'release' && github.ref_type == 'tag'
        uses: actions/upload-artifact@v6
        with:
          name: packages-x86_64
          path: target/dist-packages/hstore*
          if-no-files-found: error
          overwrite: true
      - if: always()
        uses: actions/upload-artifact@v6
        continue-on-error: true
        timeout-minutes: 5
        with:
          name: logs of ${{ inputs.jobs }}, attempt ${{ github.run_attempt }}
          # Old logs must not use up the storage quota that the packages need.
          retention-days: 7
          path: |
            target/ci/*.log
            target/ci/timings.txt
            target/release-check
            target/release-check.txt
            target/test-times*.tsv
