# Publishes a release when its tag is pushed. See docs/development/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions: {}

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

jobs:
  prepare:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    outputs:
      image: ${{ steps.name.outputs.image }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Check that the tag matches package.json
        run: |
          version=$(jq --raw-output .version package.json)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but package.json has the version $version."
            exit 1
          fi
      # The context does not name GitHub's container registry. Image names must be in lower case.
      - name: Name the image
        id: name
        run: echo "image=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_OUTPUT"

  test:
    needs: prepare
    uses: ./.github/workflows/ci.yml
    permissions:
      contents: read

  build:
    needs: prepare
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          # The release is compared with the commit that passed `npm run verify`.
          fetch-depth: 0
          persist-credentials: false
      # The arm64 packages are cross-compiled, and the arm64 image is built under emulation. With
      # containerd's image store, Docker builds for both without downloading a BuildKit image.
      - name: Install the build tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends apt-utils createrepo-c rpm \
            gcc-aarch64-linux-gnu libc6-dev-arm64-cross python3-pip qemu-user-static
          echo '{"features": {"containerd-snapshotter": true}}' | sudo tee /etc/docker/daemon.json
          sudo systemctl restart docker
      # The build uses the runner's own Node.js. The packages contain the one in node-runtime.json.
      - name: Build the release files
        env:
          IMAGE_REPOSITORY: ${{ needs.prepare.outputs.image }}
        run: npm run release
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: unsigned
          path: dist-release/
          if-no-files-found: error
          compression-level: 0
          retention-days: 7

  # Only this job has the key. It installs nothing, and runs one shell script from the repository.
  sign:
    needs: [test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          path: source
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: unsigned
          path: files
      - name: Write the checksums, and sign them if the project has a key
        env:
          RELEASE_SIGNING_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          if [ -n "$RELEASE_SIGNING_KEY" ]; then
            printenv RELEASE_SIGNING_KEY | gpg --batch --quiet --import
          fi
          source/deploy/package/sign-release.sh files
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: release
          path: files/
          if-no-files-found: error
          compression-level: 0
          retention-days: 7

  # Only this job can write, and it runs no code from the repository or its dependencies.
  publish:
    needs: [prepare, sign]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write # the release page
      packages: write # the image
      id-token: write # the identity in the attestations
      attestations: write # the attestations
    env:
      IMAGE: ${{ needs.prepare.outputs.image }}
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: release
      - name: Check the files
        run: sha256sum --check --strict SHA256SUMS
      - name: Attest the files' provenance
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-checksums: SHA256SUMS
      # The image comes first, because the manifest and the chart on the release page refer to it.
      - name: Push the image
        id: push
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY_AUTH_FILE: ${{ runner.temp }}/registry-auth.json
        run: |
          version=${GITHUB_REF_NAME#v}
          printenv GH_TOKEN | skopeo login --username "$GITHUB_ACTOR" --password-stdin "${IMAGE%%/*}"
          skopeo copy --all --preserve-digests --retry-times 3 --digestfile "$RUNNER_TEMP/digest" \
            "oci-archive:weave-net-$version.oci.tar" "docker://$IMAGE:$version"
          echo "digest=$(cat "$RUNNER_TEMP/digest")" >> "$GITHUB_OUTPUT"
          if ! skopeo inspect --no-creds --raw "docker://$IMAGE:$version" > /dev/null; then
            echo "::warning::Nodes cannot pull $IMAGE without credentials. Make the package public in its settings."
          fi
      - name: Attest the image's provenance
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-name: ${{ needs.prepare.outputs.image }}
          subject-digest: ${{ steps.push.outputs.digest }}
      - name: Create the release page
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          prerelease=false
          if [[ $GITHUB_REF_NAME == *-* ]]; then prerelease=true; fi
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$prerelease" \
            --title "Weave Net ${GITHUB_REF_NAME#v}" --notes-file release-notes.md ./*
