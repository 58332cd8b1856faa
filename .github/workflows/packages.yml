name: Packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  release:
    needs: test
    permissions:
      contents: write # to create the release
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
          cache: false # a release uses nothing that another run has compiled
      - name: Check that the source has the version of the tag
        run: |
          if ! grep -qxF "const Number = \"${GITHUB_REF_NAME#v}\"" internal/version/version.go; then
            echo "Set Number in internal/version/version.go to ${GITHUB_REF_NAME#v}, and tag that commit." >&2
            exit 1
          fi
      - run: make package
      - name: Collect the files and the notes
        run: |
          files=$RUNNER_TEMP/release
          mkdir "$files"
          cp dist/*.deb dist/*.rpm dist/licenses.txt dist/fanout.spdx.json "$files"
          tar -czf "$files/fanout-${GITHUB_REF_NAME#v}-dist.tar.gz" dist
          helm package deploy/helm/fanout --destination "$files"
          (cd "$files" && sha256sum -- *) > "$RUNNER_TEMP/checksums.txt"
          # The notes are the first section of the changelog, with links to the manual of this version.
          awk '/^## / {section++; next} section == 1' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" > "$RUNNER_TEMP/notes.md"
      - name: Create the release page
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$PRERELEASE" --title "fanout ${GITHUB_REF_NAME#v}" \
            --notes-file "$RUNNER_TEMP/notes.md" "$RUNNER_TEMP"/release/* "$RUNNER_TEMP/checksums.txt"
