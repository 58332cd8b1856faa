name: Simulation

on:
  schedule:
    - cron: "41 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  fresh-seeds:
    runs-on: ubuntu-latest
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with:
          go-version: "1.27"
          check-latest: true
      # Each run has seeds of its own, and a repeated run has the same ones.
      - name: Run 200 fresh seeds
        run: |
          first=$((GITHUB_RUN_ID * 1000))
          make sim SEED="$first-$((first + 199))"
      - name: Run the property tests with a fresh seed
        if: ${{ !cancelled() }}
        run: make test RAPID_SEED="$GITHUB_RUN_ID"
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        if: failure()
        with:
          name: logs
          path: _artifacts
