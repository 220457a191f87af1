/**
 * Generates `install.sh`, which adds the package repository to a host and installs the Weave Net
 * package.
 * Source: apt-get(8), apt.conf(5), sources.list(5), dnf.conf(5).
 */
import { PACKAGE_NAME } from './package-contents.ts';

/**
 * How long to wait while another process, such as unattended-upgrades, holds the package manager's
 * lock.
 */
const LOCK_TIMEOUT_MINUTES = 20;
const LOCK_POLL_SECONDS = 2;

/**
 * Returns the content of install.sh.
 * @param publicKey The ASCII-armoured release key, which apt and dnf can read without gpg.
 */
export const renderInstallScript = (publicKey: string): string => `#!/bin/sh
{ # The shell runs nothing before the closing brace, so a truncated download is a syntax error.

# Adds the Weave Net repository to apt or dnf, and installs the package. It is safe to run again.
# Usage, as root: sh install.sh ADDRESS
set -eu
# apt verifies signatures as an unprivileged user, who must be able to read the key.
umask 022
export LC_ALL=C DEBIAN_FRONTEND=noninteractive PATH="$PATH:/usr/sbin:/sbin"

fail() {
  printf 'Weave Net was not installed: %s\\n' "$1" >&2
  exit "\${2:-1}"
}

print_key() {
  cat << 'END'
${publicKey.trim()}
END
}

# Writes standard input to a file, and corrects the mode if the file exists.
write_file() {
  mkdir -p "$(dirname "$1")"
  cat > "$1"
  chmod 644 "$1"
}

# Runs apt-get, and retries while another process holds one of its locks. apt's own option
# DPkg::Lock::Timeout covers neither the package lists nor the download cache.
apt_get() {
  waited=0 repaired=
  until { errors=$(apt-get -o Acquire::Retries=3 -o APT::Get::List-Cleanup=0 "$@" 2>&1 >&3); } 3>&1
  do
    case $errors in
      *'Could not get lock'*)
        if [ $waited -ge ${LOCK_TIMEOUT_MINUTES * 60} ]; then
          printf '%s\\n' "$errors" >&2
          fail 'another process has held the package lock for ${LOCK_TIMEOUT_MINUTES} minutes. Run this script again when it has finished.'
        fi
        if [ $waited = 0 ]; then
          echo 'Waiting up to ${LOCK_TIMEOUT_MINUTES} minutes for another process to release the package lock.' >&2
          # Otherwise every attempt would repeat the progress messages.
          set -- -qq "$@"
        fi
        sleep ${LOCK_POLL_SECONDS}
        waited=$((waited + ${LOCK_POLL_SECONDS}))
        continue ;;
    esac
    case $repaired:$errors in
      :*'dpkg was interrupted'*)
        echo 'Finishing an interrupted dpkg run.' >&2
        dpkg --force-confdef --force-confold --configure -a || true
        repaired=yes ;;
      *)
        printf '%s\\n' "$errors" >&2
        return 1 ;;
    esac
  done
  [ -z "$errors" ] || printf '%s\\n' "$errors" >&2
}

# Prints the apt source for the key in the given file.
apt_source() { printf 'deb [signed-by=%s] %s ./\\n' "$1" "$address"; }

install_with_apt() {
  parts=/etc/apt/sources.list.d
  key=/usr/share/keyrings/${PACKAGE_NAME}.asc list=$parts/${PACKAGE_NAME}.list
  # apt reads its sources from the work directory, which at first holds only ours.
  set -- -o Dir::Etc::SourceList=/dev/null -o "Dir::Etc::SourceParts=$work/sources"
  apt_source "$work/key.asc" | write_file "$work/sources/0.list"
  apt_get "$@" -o APT::Update::Error-Mode=any update || fail "$unusable"
  print_key | write_file $key
  apt_source $key | write_file $list
  ln -sf $list "$work/sources/0.list"

  # The dependencies come from the other sources. One malformed file would make apt refuse them all.
  count=0
  for file in /etc/apt/sources.list $parts/*.list $parts/*.sources; do
    if [ ! -f "$file" ] || [ "$file" = $list ]; then continue; fi
    count=$((count + 1))
    link=$work/sources/$count.\${file##*.}
    ln -s "$file" "$link"
    if ! apt-get "$@" indextargets --no-release-info > /dev/null 2>&1; then
      echo "Skipping $file because apt cannot parse it. Fix that file, or this host will not receive updates." >&2
      rm "$link"
    fi
  done
  apt_get "$@" update || echo 'Continuing without the package sources that failed.' >&2
  apt_get "$@" install --yes --no-remove ${PACKAGE_NAME} || fail "apt-get $failed"
}

# Prints the dnf repository for the key in the given file. The signed metadata has a checksum of
# each package, so the packages need no signatures of their own.
dnf_repository() {
  printf '%s\\n' '[${PACKAGE_NAME}]' 'name=Weave Net' "baseurl=$address" \\
    repo_gpgcheck=1 gpgcheck=0 "gpgkey=file://$1"
}

install_with_dnf() {
  key=/etc/pki/rpm-gpg/RPM-GPG-KEY-${PACKAGE_NAME}
  set -- --assumeyes --setopt=exit_on_lock=0
  required=--setopt=${PACKAGE_NAME}.skip_if_unavailable=0
  dnf_repository "$work/key.asc" | write_file "$work/sources/${PACKAGE_NAME}.repo"
  dnf "$@" $required "--setopt=reposdir=$work/sources" --repo=${PACKAGE_NAME} --refresh makecache ||
    fail "$unusable"
  print_key | write_file $key
  dnf_repository $key | write_file /etc/yum.repos.d/${PACKAGE_NAME}.repo
  dnf "$@" '--setopt=*.skip_if_unavailable=1' install ${PACKAGE_NAME} || fail "dnf $failed"
}

main() {
  address=\${1%/}
  case $address in
    *[[:space:]]*) fail 'the repository address contains a space.' 2 ;;
    http://?* | https://?*) ;;
    *) fail 'the argument must be the http:// or https:// address of the directory that contains install.sh.' 2 ;;
  esac
  if [ "$(id -u)" != 0 ]; then
    if [ -f "$0" ] && [ ! -x "$0" ]; then fail "this script needs root. Run: sudo sh '$0' '$address'"; fi
    fail "this script needs root. Run it again with 'sudo sh' in place of 'sh'."
  fi
  if command -v apt-get > /dev/null; then
    manager=apt
  elif command -v dnf > /dev/null; then
    manager=dnf
  else
    fail 'this system has neither apt nor dnf. The README explains how to start from source.'
  fi
  unusable="$address is unreachable or is not a repository signed with the release key. Check the address and the messages above."
  failed='failed. Correct the error above, and run this script again.'

  # The repository is verified from here first, so a wrong address leaves no broken source behind.
  # TMPDIR is not used, because it may be private to root. Nothing in the directory is executed.
  work=$(mktemp -d /tmp/${PACKAGE_NAME}.XXXXXX)
  trap 'rm -rf "$work"' EXIT
  trap 'exit 1' HUP INT TERM
  chmod 755 "$work"
  print_key | write_file "$work/key.asc"
  install_with_$manager
}

# Standard input may be the script itself, which no package manager must read.
main "\${1:-}" < /dev/null
}
`;
