name: Deep

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
    inputs:
      seed:
        description: The seed of a run to repeat. By default each step draws a new one.

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: .ci/deep --list | jq --raw-input --raw-output '"steps=\(split(" ") - ["build"])"' >>"$GITHUB_OUTPUT"

  # One job for each step: together they take longer than a job may.
  deep:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 130
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The upgrades build an earlier release.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/deep build "$STEP"
        env:
          STEP: ${{ matrix.step }}
          EMBERKEEP_SEED: ${{ inputs.seed }}
          # The recorded traces are not in the repository.
          MAY_SKIP: traces prediction
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ${{ matrix.step }}
          path: |
            target/logs
            fuzz/artifacts
