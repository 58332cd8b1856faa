name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # for a release
  schedule:
    - cron: "23 3 * * 1" # vulnerabilities are also found in code that has not changed

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # .ci/run installs Debian's packages, and some tests create namespaces or keep their files in memory.
    # They do that only while /dev/shm has 8 GiB free. Its size is a limit, and reserves nothing.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init --tmpfs /dev/shm:exec,size=12g
    env:
      GOCACHE: /go/cache
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # the tests build the last release
          persist-credentials: false
      - uses: actions/setup-node@8fccf151e3ba8038c300f83b40c8fd1e94f9c5ce # v7.2.0
        with:
          node-version: 26
      - name: Prepare
        id: prepare
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          echo "go=$(go env GOVERSION)" >> "$GITHUB_OUTPUT"
          echo "week=$(date +%G-%V)" >> "$GITHUB_OUTPUT"
      # A saved cache never changes, so each week saves a new one.
      - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          path: |
            /go/cache
            /go/pkg/mod
          key: ${{ steps.prepare.outputs.go }}-${{ steps.prepare.outputs.week }}-${{ hashFiles('**/go.sum') }}
          restore-keys: ${{ steps.prepare.outputs.go }}-
      - run: .ci/run
      - name: Test the chart and the alerts of a release
        if: github.ref_type == 'tag'
        run: .ci/run deploy

  vulnerabilities:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
        with:
          go-version: "1.27"
          check-latest: true
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./cmd/...
