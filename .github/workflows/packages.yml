name: Packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
          cache: false # a release uses nothing that another run has compiled
      - name: Check that the source has the version of the tag
        run: |
          if ! grep -qxF "const Number = \"${GITHUB_REF_NAME#v}\"" internal/version/version.go; then
            echo "Set Number in internal/version/version.go to ${GITHUB_REF_NAME#v}, and tag that commit." >&2
            exit 1
          fi
      - run: make package VERSION="$GITHUB_REF_NAME"
      # An artifact loses the modes of its files.
      - run: tar -cf "fanout-$GITHUB_REF_NAME.tar" dist
      - uses: actions/upload-artifact@v6
        with:
          name: fanout-${{ github.ref_name }}
          path: fanout-*.tar
          if-no-files-found: error
