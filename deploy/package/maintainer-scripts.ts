/** What the deb and the rpm package run when they are installed, updated or removed. */

/**
 * The shell and systemd find the original's command and unit before ours.
 * @param root where the file system is, for tests.
 * @returns lines of the shell that set `original` to the paths.
 */
export function whereOriginalRemains(root = ''): string {
  const files = ['/usr/local/bin/weave', '/etc/systemd/system/weave.service'];
  const paths = files.map((path) => `${root}${path}`).join(' ');
  return `original=$(grep -lsE 'WEAVEDB_IMAGE|docker attach weave' ${paths} || true)\n`;
}

/**
 * A new host gets an empty file, which the first start fills with a password, so that nobody runs
 * an open network by accident; `weave join` replaces it. An update starts the new version; the
 * workloads stay as they are meanwhile. It brings no password: a host that has none by now belongs
 * to a network without one. Its arguments are `configure OLD_VERSION` from dpkg, and the number of
 * versions from rpm.
 */
export const AFTER_INSTALLATION = `case "$1:$2" in configure:?* | [2-9]*) is_update=1 ;; *) is_update= ;; esac
if [ ! "$is_update" ] && [ ! -e /etc/weave/weave.yaml ] && [ ! -e ${DEFAULT_PASSWORD_PATH} ]; then
  mkdir -p /etc/weave
  (umask 077; : > ${DEFAULT_PASSWORD_PATH})
  echo "To start a new network, run 'weave launch'. It prints the line with which other hosts join."
fi
${whereOriginalRemains()}if [ -n "$original" ]; then
  echo "These files of Weave Net 2 take the place of this version's; move them away first:" $original
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  case $original in
    *.service) ;;
    # A router that runs starts the new version, which takes over without a pause.
    *) systemctl try-reload-or-restart weave.service || systemctl try-restart weave.service ;;
  esac
fi
`;

/**
 * Whoever removes the package leaves the network: addresses go to others, devices are removed. Not
 * if Weave Net 2 runs here again, whose command and unit may be those that have our names.
 */
export const LEAVE_NETWORK = `  /usr/bin/weave reset >/dev/null 2>&1 \\
    || /usr/bin/weave reset --force >/dev/null 2>&1 || true
  ${whereOriginalRemains()}  case $original in
    *.service) ;;
    *) if [ -d /run/systemd/system ]; then systemctl disable --now weave.service || true; fi ;;
  esac
`;

import { DEFAULT_PASSWORD_PATH } from '../../api/defaults.js';

export const BEFORE_REMOVAL = `#!/bin/sh
set -e
if [ "$1" = remove ]; then
${LEAVE_NETWORK}fi
`;

export const AFTER_REMOVAL = `#!/bin/sh
set -e
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
if [ "$1" = purge ]; then
  rm -rf /etc/weave /var/lib/weave /var/log/weave.log
fi
`;
