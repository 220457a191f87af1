/** Builds hosts whose default route leads to a namespace that stands for the Internet. */
import { Host } from './host.ts';
import type { Lab } from './lab.ts';

/** Creates a dual-stack host that does not forward. Only host 1 has a private IPv4 address. */
export function createInternetHost(lab: Lab, internet: string, index: number): Host {
  const ipv4 = index === 1 ? '192.168.1.' : `198.20.${index}.`;
  const ipv6 = `2001:db8:${index}::`;
  const netns = lab.addNetns(`h${index}`);
  const device = `h${index}`;
  lab.addVethPair({ netns: internet, device }, { netns, device: 'eth0' }, 1500);
  lab.ip(
    internet,
    [`${ipv4}1/24`, `${ipv6}1/64`].map((cidr) => `addr add ${cidr} dev ${device}`),
  );
  lab.ip(
    netns,
    [`${ipv4}2/24`, `${ipv6}2/64`].map((cidr) => `addr add ${cidr} dev eth0`),
  );
  lab.ip(
    netns,
    [ipv4, ipv6].map((prefix) => `route add default via ${prefix}1`),
  );
  lab.sysctl(netns, 'net/ipv4/ip_forward', '0');
  return new Host(lab, index, netns, [`${ipv4}2`, `${ipv6}2`]);
}
