/** Scripts that the Debian and RPM packages run on installation, upgrade and removal. */
import { EXIT_CODES } from '../../cli/command-interface.ts';
import {
  DEFAULT_DB_PREFIX,
  DEFAULT_PASSWORD_PATH,
  StateFileName,
} from '../../lib/api/host-resource-names.ts';
import { PACKAGE_HOME, SOURCE_INSTALLATION_DIR } from '../../lib/api/io/service-unit.ts';

export const LINK_FILES_PATH = `${SOURCE_INSTALLATION_DIR}/link-files.sh`;

/**
 * A shell condition that is false in a chroot. While an image is built, the network, the router
 * and sometimes /run are those of the build host, and must be left alone.
 */
const IS_RUNNING_SYSTEM = '[ /proc/1/root/. -ef / ]';

/**
 * Returns shell code that looks for a `weave` script or systemd unit left over from Weave Net 2.
 * Such files would take precedence over the files in this package. The code stores the paths that
 * it finds in the shell variable `$original`.
 * @param root A directory to prepend to the paths. Only tests set it.
 */
export function renderLegacyFileCheckScript(root = ''): string {
  const files = ['/usr/local/bin/weave', '/etc/systemd/system/weave.service'];
  const paths = files.map((path) => `${root}${path}`).join(' ');
  return `original=$(grep -lsE 'WEAVEDB_IMAGE|docker attach weave' ${paths} || true)\n`;
}

/**
 * Returns the post-install script that the packages share with `npm start`.
 *
 * On a new installation, it creates an empty password file, so that a password which the user
 * writes there is readable only by root.
 *
 * It then replaces a running router with the installed one (cli/activate-package-main.ts), and
 * fails if that is not possible.
 *
 * dpkg passes the arguments `configure OLD_VERSION`, or `abort-…` when it undoes a failed upgrade
 * or removal. rpm passes the number of installed versions.
 * @param greeting Shell code to run on a new installation.
 */
export const renderPostInstallScript = (
  greeting: string,
): string => `case "$1:$2" in configure:?* | abort-* | [2-9]*) is_update=1 ;; *) is_update= ;; esac
if [ ! "$is_update" ] && [ ! -e /etc/weave/weave.yaml ] && [ ! -e ${DEFAULT_PASSWORD_PATH} ]; then
  mkdir -p /etc/weave
  (umask 077; : > ${DEFAULT_PASSWORD_PATH})
  ${greeting}
fi
${renderLegacyFileCheckScript()}if [ -n "$original" ]; then
  echo "These Weave Net 2 files override the packaged files; move or remove them first:" $original
fi
if [ -d /run/systemd/system ] && ${IS_RUNNING_SYSTEM}; then
  systemctl daemon-reload
  ${PACKAGE_HOME}/lib/node ${PACKAGE_HOME}/lib/dist/cli/activate-package-main.js $activate_option
fi
`;

/**
 * The packages' post-install script, which also takes over from `npm start`. A router of the same
 * version needs a restart for that, or it would keep its own Node and lack the AEGIS-256 library.
 */
export const POST_INSTALL_SCRIPT = `activate_option=
version=${PACKAGE_HOME}/lib/dist/version
previous=${SOURCE_INSTALLATION_DIR}/current$version
if [ -e ${LINK_FILES_PATH} ] && [ ! $version -ef $previous ]; then
  if grep -qsxFf $version $previous; then activate_option=--restart; fi
  sh ${LINK_FILES_PATH} hand-over
fi
${renderPostInstallScript(`echo "To start a new network, run 'weave launch'. It prints the command for joining other hosts."`)}`;

/**
 * Shell code that makes the host leave the network when the package is removed. It releases the
 * host's addresses and deletes its network devices. It also disables weave.service, unless that
 * unit belongs to Weave Net 2. A failure does not prevent the removal, but an only admin's
 * unanswered question does.
 */
export const LEAVE_NETWORK_SCRIPT = `  if ${IS_RUNNING_SYSTEM}; then
    /usr/bin/weave reset --force >/dev/null || if [ $? = ${EXIT_CODES.unconfirmed} ]; then
      echo "Weave Net was not removed. To remove it anyway, run '/usr/bin/weave reset --yes --force' first." >&2
      exit 1
    fi
  fi
  ${renderLegacyFileCheckScript()}  case $original in
    *.service) ;;
    *) if [ -d /run/systemd/system ]; then systemctl disable --now weave.service || true; fi ;;
  esac
`;

export const PRE_REMOVE_SCRIPT = `#!/bin/sh
set -e
if [ "$DEBIAN_FRONTEND" = noninteractive ]; then exec </dev/null; fi
if [ "$1" = remove ]; then
${LEAVE_NETWORK_SCRIPT}fi
`;

/**
 * A purge keeps the state of an admin that was not reset, for example because its router was frozen
 * or a backup was unpacked after the removal. The program that could ask about it is gone by then.
 */
export const POST_REMOVE_SCRIPT = `#!/bin/sh
set -e
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
if [ "$1" = purge ]; then
  if grep -qs '"caSeed"' ${DEFAULT_DB_PREFIX}${StateFileName.members}; then
    echo "Kept /etc/weave and /var/lib/weave, because they hold the state of an admin. Delete them if its network no longer needs it."
  else
    rm -rf /etc/weave /var/lib/weave
  fi
  rm -f /var/log/weave.log
fi
`;
