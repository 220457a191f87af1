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
      - uses: actions/checkout@v5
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

  # The tests install many packages and run as root, so they share no machine with the signing key.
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
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 24
          package-manager-cache: false
      # The arm64 packages are cross-compiled, and the arm64 image is built under emulation.
      - name: Install the build tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends apt-utils createrepo-c rpm \
            gcc-aarch64-linux-gnu libc6-dev-arm64-cross python3-pip qemu-user-static
          docker buildx create --use
      - name: Import the signing key
        id: key
        env:
          RELEASE_SIGNING_KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          if [ -n "$RELEASE_SIGNING_KEY" ]; then
            printenv RELEASE_SIGNING_KEY | gpg --batch --quiet --import
          else
            echo "::warning::The secret RELEASE_SIGNING_KEY is not set, so this release cannot be signed."
            echo "unsigned=true" >> "$GITHUB_OUTPUT"
          fi
      # --unsigned is refused once a public key has been committed.
      - name: Build the release files
        env:
          IMAGE_REPOSITORY: ${{ needs.prepare.outputs.image }}
          UNSIGNED: ${{ steps.key.outputs.unsigned }}
        run: npm run release -- ${UNSIGNED:+--unsigned}
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: dist-release/
          if-no-files-found: error
          compression-level: 0
          retention-days: 7

  # Only this job can write, and it runs no code from the repository or its dependencies.
  publish:
    needs: [prepare, test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      IMAGE: ${{ needs.prepare.outputs.image }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: release
      - name: Check the files
        run: sha256sum --check --strict SHA256SUMS
      # The image comes first, because the manifest and the chart on the release page refer to it.
      - name: Push the image
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY_AUTH_FILE: ${{ runner.temp }}/registry-auth.json
        run: |
          version=${GITHUB_REF_NAME#v}
          printenv GH_TOKEN | skopeo login --username "$GITHUB_ACTOR" --password-stdin "${IMAGE%%/*}"
          skopeo copy --all --preserve-digests --retry-times 3 \
            "oci-archive:weave-net-$version.oci.tar" "docker://$IMAGE:$version"
          if ! skopeo inspect --no-creds --raw "docker://$IMAGE:$version" > /dev/null; then
            echo "::warning::Nodes cannot pull $IMAGE without credentials. Make the package public in its settings."
          fi
      - name: Create the release page
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          prerelease=false
          if [[ $GITHUB_REF_NAME == *-* ]]; then prerelease=true; fi
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$prerelease" \
            --title "Weave Net ${GITHUB_REF_NAME#v}" --notes-file release-notes.md ./*
