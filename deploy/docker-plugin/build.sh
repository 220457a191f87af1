#!/bin/sh
# build.sh IMAGE PLUGIN: builds a Docker managed plugin from the router's container image.
set -eu
image=$1 plugin=$2
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
mkdir "$folder/rootfs"
container=$(docker create "$image")
docker export "$container" | tar -x -C "$folder/rootfs"
docker rm "$container" > /dev/null
here=$(dirname "$0")
cp "$here/start.sh" "$folder/rootfs/"
cp "$here/config.json" "$folder/"
docker plugin create "$plugin" "$folder"
