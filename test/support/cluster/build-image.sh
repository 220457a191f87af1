#!/bin/bash
# Builds the unchanged Dockerfile with buildah. Tests use no image registry, so its three base images
# are replaced with stand-ins made from Debian's packages, npm's copy of Node, and this machine's Go.
#
#   build-image.sh CACHE_DIRECTORY DEBIAN_MIRROR IMAGE_NAME ARCHIVE
set -euo pipefail
cache=$1 mirror=$2 name=$3 archive=$4
project=$(readlink -f "$(dirname "$0")/../../..")
dockerfile=$project/deploy/kubernetes/Dockerfile
path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
cd "$work"

buildah() { command buildah --root "$cache/store" --runroot "$work/run" --storage-driver overlay "$@"; }
base_image() { grep -oP "^FROM \K$1:\S+" "$dockerfile"; }

# stand_in NAME PARENT creates a base image with the function fill_NAME, unless it is cached.
stand_in() {
  image=$(base_image "$1")
  buildah inspect --type image "$image" &>/dev/null && return
  container=$(buildah from --pull-never "$2")
  root=$(buildah mount "$container")
  "fill_$1" "${image#*:}"
  buildah commit --quiet --rm "$container" "$image"
}

fill_debian() {
  mmdebstrap --variant=minbase --dpkgopt=force-unsafe-io \
    --dpkgopt=path-exclude=/usr/share/{doc,man,info,locale}/\* "${1%-slim}" - "$mirror" | tar -xC "$root"
  buildah config --env PATH=$path "$container"
}

# Lets a build stage trust the same package mirrors as this machine.
add_certificates() {
  cp "${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}" "$root/opt/ca.pem"
  buildah config --env={NODE_EXTRA_CA_CERTS,PIP_CERT,SSL_CERT_FILE}=/opt/ca.pem "$container"
}

unpack() { mkdir -p "$2" && tar -xzf "$(npm pack --silent "$1")" -C "$2" --strip-components=1; }

# Like the real image, this one has no git, Python or compiler.
fill_node() {
  buildah run --isolation chroot "$container" sh -c 'apt-get update && apt-get install --yes libatomic1'
  unpack "node-linux-$(node -p process.arch)@${1%%-*}" "$root/usr/local"
  unpack npm@11 "$root/usr/local/lib/node_modules/npm"
  ln -s ../lib/node_modules/npm/bin/npm-cli.js "$root/usr/local/bin/npm"
  add_certificates
}

fill_golang() {
  cp -RL "$(go env GOROOT)" "$root/usr/local/go"
  buildah config --env GOPATH=/go --env PATH=/usr/local/go/bin:$path "$container"
  add_certificates
}

# An interrupted build leaves its containers behind.
buildah rm --all
stand_in debian scratch
stand_in node "$(base_image debian)"
stand_in golang "$(base_image debian)"

build() { buildah build --isolation chroot --layers --pull-never --format docker -f "$dockerfile" "$@" "$project"; }
build --jobs 3 --tag product
buildah push --quiet product "docker-archive:$archive:$name"
# Keep only the layers of this build, which the next one can reuse.
for stage in build reference; do build --quiet --target $stage --tag $stage; done
buildah rmi --prune
