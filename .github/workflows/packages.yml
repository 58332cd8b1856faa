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
      packages: write # to push the image and the chart
      id-token: write # to sign the attestations
      attestations: write
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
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
      - name: Build and sign
        env:
          SIGNING_KEY_TEXT: ${{ secrets.SIGNING_KEY }}
          SIGNING_PASSPHRASE: ${{ secrets.SIGNING_PASSPHRASE }}
          UPGRADE_KEY_TEXT: ${{ secrets.UPGRADE_KEY }}
        run: |
          keys=$(mktemp -d)
          trap 'rm -rf "$keys"' EXIT
          printf '%s\n' "${SIGNING_KEY_TEXT:?add the secret SIGNING_KEY to the repository}" > "$keys/signing.asc"
          printf '%s\n' "${UPGRADE_KEY_TEXT:?add the secret UPGRADE_KEY to the repository}" > "$keys/upgrade.key"
          unset SIGNING_KEY_TEXT UPGRADE_KEY_TEXT
          make package SIGNING_KEY="$keys/signing.asc" UPGRADE_KEY="$keys/upgrade.key"
      - name: Scan the programs
        run: |
          for program in dist/*-*/fanout*; do
            go run golang.org/x/vuln/cmd/govulncheck@v1.10.0 -mode binary "$program"
          done
      - name: Collect the files and the notes
        run: |
          files=$RUNNER_TEMP/release
          mkdir "$files"
          cp dist/*.deb dist/*.rpm dist/licenses.txt dist/fanout.spdx.json dist/checksums.txt dist/checksums.txt.asc "$files"
          tar -czf "$files/fanout-${GITHUB_REF_NAME#v}-dist.tar.gz" dist
          helm package deploy/helm/fanout --destination "$files"
          # The notes are the first section of the changelog, with links to the manual of this version.
          awk '/^## / {section++; next} section == 1' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" > "$RUNNER_TEMP/notes.md"
      - name: Push the image and the chart
        id: push
        env:
          TOKEN: ${{ github.token }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          skopeo login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<< "$TOKEN"
          skopeo copy --all --preserve-digests --digestfile "$RUNNER_TEMP/digest" oci:dist/image "docker://$image:${GITHUB_REF_NAME#v}"
          helm registry login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<< "$TOKEN"
          helm push "$RUNNER_TEMP"/release/*.tgz "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
          echo "image=$image" >> "$GITHUB_OUTPUT"
          echo "digest=$(cat "$RUNNER_TEMP/digest")" >> "$GITHUB_OUTPUT"
      - name: Attest the image
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.digest }}
      - name: Attest the files
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-path: ${{ runner.temp }}/release/*
      - name: Create the release page
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$PRERELEASE" --title "fanout ${GITHUB_REF_NAME#v}" \
            --notes-file "$RUNNER_TEMP/notes.md" "$RUNNER_TEMP"/release/*
