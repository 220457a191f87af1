#cloud-config
# Joins a Debian or Ubuntu machine to Weave Net on its first boot. Create the token on an admin:
#
#   weave join-token --ephemeral --uses 1000 --ttl 30d
#
# Then replace the token, the URL of the package and the admin's address below.

write_files:
  # The token is in a file, because commands appear in the process list and in logs.
  - path: /run/weave-join-token
    permissions: "0600"
    content: weave-REPLACE-WITH-YOUR-TOKEN

runcmd:
  - |
    # Without `set -e`, cloud-init would report only a failure of the last command.
    set -e
    trap 'rm -f /run/weave-join-token /var/cache/weave-net.deb' EXIT

    # Omit these three commands if the machine image already contains the package.
    curl -fsSL --retry 10 --retry-all-errors -o /var/cache/weave-net.deb https://packages.example.com/weave-net.deb
    apt-get update
    apt-get install -y -o DPkg::Lock::Timeout=600 /var/cache/weave-net.deb

    # The admin may still be booting. After the join, the router starts at every boot.
    weave join 192.0.2.1 --token-file /run/weave-join-token --wait 30m
