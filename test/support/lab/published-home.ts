/**
 * A home, a server and a client on the Internet. The home's line has no IPv6.
 *
 *   client ── wan ── [host2, the server] ── switch ── [host1, the home] ── default route
 */
import { PASSWORD } from '../e2e.ts';
import type { Host } from './host.ts';
import type { Lab } from './lab.ts';
import { startNamed } from './named-hosts.ts';
import { switchedHosts } from './topologies.ts';

export const SERVER_ADDRESSES = { 4: '203.0.113.1', 6: '2001:db8:7::1' };
export const CLIENT_ADDRESSES = { 4: '203.0.113.7', 6: '2001:db8:7::7' };

export async function createPublishedHome(lab: Lab) {
  const { hosts } = switchedHosts(lab, 2, { underlay: '4' });
  const [home, server] = hosts as [Host, Host];
  const client = lab.addNetns('client');
  lab.addVethPair({ netns: server.netns, device: 'wan' }, { netns: client, device: 'wan' }, 1500);
  for (const [netns, addresses] of [
    [server.netns, SERVER_ADDRESSES],
    [client, CLIENT_ADDRESSES],
  ] as const) {
    lab.ip(netns, [
      `addr add ${addresses[4]}/24 dev wan`,
      `addr add ${addresses[6]}/64 dev wan nodad`,
      'link set wan up',
    ]);
  }
  // Nothing answers behind this route, so a reply that takes it is lost.
  lab.ip(home.netns, [
    'link add line up type veth peer name line-peer',
    'link set line-peer up',
    'addr add 192.168.1.2/24 dev line',
    'route replace default via 192.168.1.1',
  ]);
  await startNamed(hosts, { password: PASSWORD });
  return { home, server, client };
}
