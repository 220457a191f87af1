#!/bin/sh
# Does a package manager's work for source-installation.ts, which copies this script next to two
# file trees: `new`, which is about to be installed, and `current`. Each has `usr/` and a
# `postinst` script.
#
# The installed files are hard links into a tree. A file therefore belongs to that tree until another
# tree or a package replaces it, and no list of files is needed.
set -eu
umask 022
store=$(dirname "$0")
cd "$store"
touch created-directories

list() { find "$@" -path '*/usr/*' -printf '/%P\n'; }

link_tree() {
  list "$1" -type d | while read -r path; do [ -e "$path" ] || echo "$path"; done >> created-directories
  cp --recursive --no-dereference --link --remove-destination "$1/usr" / || return
  # SELinux has labelled the files for their place in the tree.
  if command -v restorecon > /dev/null; then list "$1" | restorecon -f - || true; fi
  sync --file-system .
}

# Deletes a tree, and the installed files that still belong to it.
drop_tree() {
  [ -d "$1" ] || return 0
  # `sort` delays the deletions until all files are compared, because -ef follows symbolic links.
  list "$1" ! -type d | while read -r path; do [ ! "$path" -ef "$1$path" ] || echo "$path"; done |
    sort | xargs -d '\n' rm -f
  sort -ru created-directories | xargs -d '\n' rmdir 2> /dev/null || true
  rm -rf "$1"
}

drop_all() {
  drop_tree new
  drop_tree current
  cd /
  rm -rf "$store"
}

case $1 in
  install)
    # A copy can keep the owner of its original.
    chown -hR 0:0 .
    # Otherwise the hand-over would delete the same empty directories of a package.
    find new -type d -empty -delete
    # TeX Live and Weave Net 2 also have a program named `weave`.
    for link in new/usr/bin/*; do
      path=${link#new}
      if [ -e "$path" ] && [ "$(readlink "$path")" != "$(readlink "$link")" ]; then
        case $(readlink "$path") in
          # With the prefix /usr, npm has linked our own package there.
          */node_modules/weave-net/*) ;;
          *) echo "Warning: $path is another program, and was kept. Ours is /usr/lib/weave-net/${link##*/}." >&2 ;;
        esac
        rm "$link"
      fi
    done
    previous=$([ ! -d current ] || echo current)
    if link_tree new && sh -e new/postinst configure "$previous"; then
      drop_tree current
      mv new current
    elif [ "$previous" ]; then
      link_tree current
      drop_tree new
      sh -e current/postinst abort-upgrade
      echo 'The previous version was restored.' >&2
      exit 1
    else
      drop_all
      systemctl daemon-reload
      exit 1
    fi ;;
  remove)
    # A disk that was restored from a backup may have lost its hard links.
    [ ! -d current ] || link_tree current
    drop_all
    systemctl reset-failed weave.service 2> /dev/null || true
    systemctl daemon-reload ;;
  # A package has replaced most of the files.
  hand-over) drop_all ;;
esac
