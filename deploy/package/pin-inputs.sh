#!/bin/sh
# Pins the inputs of a release that no lock file covers. Run it with Internet access, review the
# changes and commit them. It needs Docker's buildx plugin, curl, jq, npm and openssl.
#
# - It writes the current digest of each base image to the Dockerfile.
# - It checks that npm's packages of the Node.js version in node-runtime.json contain exactly the
#   binaries that nodejs.org publishes, and writes the packages' hashes to that file.
set -eu
cd "$(dirname "$0")"
dockerfile=../kubernetes/Dockerfile
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for image in $(sed -n 's/^FROM \([^ @]*\).*/\1/p' $dockerfile); do
  docker buildx imagetools inspect --raw "$image" >"$work/index"
  digest=$(sha256sum <"$work/index" | cut -d' ' -f1)
  sed -i "s|^FROM $image\(@[^ ]*\)\?|FROM $image@sha256:$digest|" $dockerfile
  echo "$image is sha256:$digest"
done

version=$(jq --raw-output .version node-runtime.json)
for architecture in x64 arm64; do
  name=node-v$version-linux-$architecture
  curl -fsSL -o "$work/official.tgz" "https://nodejs.org/dist/v$version/$name.tar.gz"
  package=$work/$(npm pack --loglevel=error --pack-destination "$work" "node-linux-$architecture@$version")
  tar -xzOf "$work/official.tgz" "$name/bin/node" >"$work/official"
  tar -xzOf "$package" package/bin/node >"$work/packaged"
  if ! cmp -s "$work/official" "$work/packaged"; then
    echo "npm's node-linux-$architecture@$version is not the binary from nodejs.org. Do not release it." >&2
    exit 1
  fi
  hash=sha512-$(openssl dgst -sha512 -binary "$package" | base64 --wrap=0)
  jq --arg hash "$hash" ".integrity.$architecture = \$hash" node-runtime.json >"$work/pins"
  cp "$work/pins" node-runtime.json
  echo "npm's Node.js $version for $architecture is the binary from nodejs.org"
done
