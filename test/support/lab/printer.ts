/** Creates a LAN with a printer, for the tests of `weave route`. */
import { NamespaceSockets } from '../traffic/station.ts';
import type { Host } from './host.ts';
import type { Lab } from './lab.ts';

export const LAN = '192.168.1.0/24';
export const PRINTER = '192.168.1.9';
export const IPP = 631;

/** Creates a LAN attached to these hosts, with a printer that has no route to the overlay. */
export function printerBehind(lab: Lab, label: string, hosts: readonly Host[]) {
  const netns = lab.addNetns(label);
  // Without a fixed MAC address, a bridge changes it when its ports change.
  lab.ip(netns, [
    'link add lan address 02:00:00:00:01:09 type bridge',
    `addr add ${PRINTER}/24 dev lan`,
    'link set lan up',
  ]);
  for (const host of hosts) {
    lab.addVethPair({ netns, device: host.label }, { netns: host.netns, device: 'lan' }, 1500);
    lab.ip(netns, [`link set ${host.label} master lan`]);
    lab.ip(host.netns, [`addr add 192.168.1.${host.label.slice(1)}/24 dev lan`]);
  }
  return Object.assign(new NamespaceSockets(lab, netns, [IPP], 'lan'), { netns });
}
