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
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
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
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: logs
          path: _artifacts
