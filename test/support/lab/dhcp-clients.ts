/** Commands that run real DHCP clients for test VMs, each with its own state files. */
import { chmodSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Lab } from './lab.ts';

/**
 * Hook script that applies a lease like Debian's scripts do, without modifying the test machine's
 * files.
 */
const SCRIPT = `#!/bin/sh
ip=\${ip:-$new_ip_address}
mtu=\${mtu:-$new_interface_mtu}
test "$reason" = PREINIT && ip link set "$interface" up
test -n "$ip" || exit 0
ip address replace "$ip/\${subnet:-$new_subnet_mask}" dev "$interface"
test -z "$mtu" || ip link set "$interface" mtu "$mtu"
ip route replace default via "\${router:-$new_routers}"
echo "names from \${dns:-$new_domain_name_servers}, domain \${domain:-$new_domain_name}"
`;

export const DHCP_CLIENTS = ['udhcpc', 'dhclient', 'dhcpcd'] as const;

/** Returns the command that runs a DHCP client in the foreground with the given hostname. */
export function dhcpClient(
  lab: Lab,
  program: (typeof DHCP_CLIENTS)[number],
  name: string,
): readonly string[] {
  const script = join(lab.folder, 'dhcp-script');
  writeFileSync(script, SCRIPT);
  chmodSync(script, 0o755);
  const settings = join(lab.folder, `${name}.conf`);
  writeFileSync(settings, `send host-name "${name}";\n`);
  const commands = {
    udhcpc: ['udhcpc', '-f', '-i', 'eth0', '-x', `hostname:${name}`, '-s', script],
    dhclient: [
      ...['dhclient', '-d', '-cf', settings, '-lf', `${settings}.leases`, '-pf', `${settings}.pid`],
      ...['-sf', script, 'eth0'],
    ],
    // Disable dhcpcd's initial random delay and its ARP probing, which take several seconds.
    dhcpcd: ['dhcpcd', '-4', '-B', '--nodelay', '--noarp', '-h', name, '-c', script, 'eth0'],
  };
  const ownFiles =
    'for f in /var/lib/dhcpcd /run/dhcpcd; do mkdir -p $f; mount -t tmpfs own $f; done';
  return ['unshare', '--mount', 'sh', '-c', `${ownFiles}; exec "$@"`, 'sh', ...commands[program]];
}
