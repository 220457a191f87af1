/** `install.sh`: adds the repository to a host, and installs the package from it. */
import { PACKAGE_NAME } from './system-files.js';

export const installer = (publicKey: string): string => `#!/bin/sh
# Adds this folder to the sources of apt or dnf, and installs Weave Net. Run it as root:
#   curl -fsSL ADDRESS/install.sh | sh -s ADDRESS
set -eu

write_key() {
  mkdir -p "$(dirname "$1")"
  cat > "$1" << 'END'
${publicKey.trim()}
END
}

# Called by the last line, so half a download does nothing.
install_from() {
  case $1 in
    http://* | https://*) ;;
    *) echo "Give the address of this folder: curl -fsSL ADDRESS/install.sh | sh -s ADDRESS" >&2; exit 2 ;;
  esac
  if [ "$(id -u)" != 0 ]; then echo "Run this as root: … | sudo sh -s $1" >&2; exit 1; fi
  if command -v apt-get > /dev/null; then
    key=/usr/share/keyrings/${PACKAGE_NAME}.asc
    write_key $key
    echo "deb [signed-by=$key] $1 ./" > /etc/apt/sources.list.d/${PACKAGE_NAME}.list
    # It also fails if another source of this host is out of order.
    apt-get update || true
    apt-get install -y ${PACKAGE_NAME}
  elif command -v dnf > /dev/null; then
    key=/etc/pki/rpm-gpg/RPM-GPG-KEY-${PACKAGE_NAME}
    write_key $key
    # The signed list has a checksum of each package.
    cat > /etc/yum.repos.d/${PACKAGE_NAME}.repo << END
[${PACKAGE_NAME}]
name=Weave Net
baseurl=$1
repo_gpgcheck=1
gpgcheck=0
gpgkey=file://$key
END
    dnf install -y ${PACKAGE_NAME}
  else
    echo "This system has neither apt nor dnf. README.md of the project says how to start from source." >&2
    exit 1
  fi
}
install_from "\${1:-}" < /dev/null
`;
