#!/bin/sh
# Usage: sign-release.sh DIRECTORY
#
# Writes SHA256SUMS for the files of `npm run release`. If deploy/release-key.asc exists, it also
# signs that file and the apt and dnf repository, with the matching private key in gpg's keyring.
# It runs only gpg, tar and coreutils, and treats the files as data: the build is not trusted with
# the key. See docs/development/releasing.md.
set -eu
key=$(readlink -f "$(dirname "$0")/..")/release-key.asc
cd "$1"
fail() { echo "$1" >&2; exit 1; }
for file in *; do
  [ -f "$file" ] && [ ! -L "$file" ] || fail "$file is not a regular file; build the release again"
done
[ ! -e SHA256SUMS ] || fail "$1 already has SHA256SUMS; build the release again"
sign() { gpg --batch --quiet --armor --local-user "$fingerprint" "$@"; }

if [ -e "$key" ]; then
  fingerprint=$(gpg --batch --show-keys --with-colons "$key" | grep -m1 ^fpr: | cut -d: -f10)
  gpg --batch --list-secret-keys "$fingerprint" >/dev/null 2>&1 ||
    fail "gpg has no private key for $key; see docs/development/releasing.md"
  cp "$key" .
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir -p "$work/repository/repodata"
  archive=./$(echo *-repository.tar)
  # Extract to standard output, so that a link in the archive cannot name a file of this machine.
  tar -xOf "$archive" repository/Release >"$work/apt"
  tar -xOf "$archive" repository/repodata/repomd.xml >"$work/dnf"
  sign --output "$work/repository/InRelease" --clear-sign "$work/apt"
  sign --output "$work/repository/repodata/repomd.xml.asc" --detach-sign "$work/dnf"
  tar -rf "$archive" --owner=0 --group=0 --mode=644 --directory "$work" \
    repository/InRelease repository/repodata/repomd.xml.asc
fi

sums=$(sha256sum -- *)
printf '%s\n' "$sums" >SHA256SUMS
[ ! -e "$key" ] || sign --detach-sign SHA256SUMS
