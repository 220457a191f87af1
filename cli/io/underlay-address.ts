/** Lists the IP addresses at which new hosts may reach this host, for `weave join-token`. */

import { type NetworkInterfaceInfo, networkInterfaces } from 'node:os';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import { type Ip, isLinkLocal, parseIpOrNull } from '../../lib/core/ip.ts';
import { parseStableIpv6Addresses } from '../../lib/core/stable-ipv6-addresses.ts';
import { findIpv4DefaultRouteDevice, findIpv6DefaultRouteDevice } from './default-route.ts';

/** Interfaces whose addresses other hosts cannot reach, unless they have the default route. */
const LOCAL_INTERFACES =
  /^(weave|docker|veth|br-|cni|virbr|podman|lx[cd]|incusbr|flannel|cali|cilium|kube-|tunl)/;
/** Keeps the join command short on a host with many addresses. */
const MAX_ADDRESSES = 8;

/** The contents of /proc/net/route, /proc/net/ipv6_route and /proc/net/if_inet6. */
interface ProcNetFileContents {
  readonly route: string;
  readonly ipv6_route: string;
  readonly if_inet6: string;
}

export function detectUnderlayAddresses(): Ip[] {
  // Treat an unreadable file as empty. An address can still be chosen without the routing tables.
  const read = (name: keyof ProcNetFileContents): string =>
    readTextOrNull(`/proc/net/${name}`) ?? '';
  const tables = {
    route: read('route'),
    ipv6_route: read('ipv6_route'),
    if_inet6: read('if_inet6'),
  };
  return rankUnderlayAddresses(networkInterfaces(), tables);
}

/** Returns the first result of `detectUnderlayAddresses` with its prefix length. */
export function detectUnderlayCidr(): string | null {
  const [ip = null] = detectUnderlayAddresses();
  const addresses = Object.values(networkInterfaces()).flatMap((list = []) => list);
  return (
    addresses.find(({ address }) => ip !== null && parseIpOrNull(address) === ip)?.cidr ?? null
  );
}

/**
 * Returns the addresses at which other hosts may reach this host, the most likely first. The
 * interface of the default route is preferred, to avoid storage and management networks. IPv4 is
 * preferred to IPv6, because some hosts are IPv4-only.
 */
export function rankUnderlayAddresses(
  interfaces: NodeJS.Dict<NetworkInterfaceInfo[]>,
  tables: ProcNetFileContents,
): Ip[] {
  const defaultDevice = findIpv4DefaultRouteDevice(tables.route);
  const defaultDevice6 = findIpv6DefaultRouteDevice(tables.ipv6_route);
  const isLocal = (device: string): boolean =>
    [defaultDevice, defaultDevice6].includes(device)
      ? device.startsWith('weave')
      : LOCAL_INTERFACES.test(device);
  const ipv4 = Object.entries(interfaces).flatMap(([device, list = []]) =>
    list.flatMap(({ family, internal, address }) => {
      const ip = family === 'IPv4' && !internal ? parseIpOrNull(address) : null;
      return ip === null || isLocal(device) ? [] : [{ ip, device }];
    }),
  );
  const ipv6 = parseStableIpv6Addresses(tables.if_inet6).filter(
    ({ interfaceName: device }) => !isLocal(device),
  );
  const ranked = [
    ...ipv4.filter(({ device }) => device === defaultDevice).slice(0, 1),
    ...ipv6.filter(({ interfaceName: device }) => device === defaultDevice6).slice(0, 1),
    ...ipv4.filter(({ ip }) => !isLinkLocal({ address: ip })),
    ...ipv6,
  ];
  // A link-local address is the last resort.
  const addresses = (ranked.length > 0 ? ranked : ipv4).map(({ ip }) => ip);
  return [...new Set(addresses)].slice(0, MAX_ADDRESSES);
}
