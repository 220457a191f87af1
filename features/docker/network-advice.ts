/** Errors for Docker networks that cannot work across hosts. Each says what to write instead. */
import { RequestError } from '../../lib/core/errors.js';
import { type Cidr, formatCidr } from '../../lib/core/ip.js';
import { formatIpv4, type Ipv4, toIpv4 } from '../../lib/core/numeric-ipv4.js';

const DRIVERS = [
  'In a Compose file, give the network these lines:',
  '    driver: weavemesh',
  '    ipam: { driver: weavemesh }',
  "With 'docker network create', pass --driver=weavemesh --ipam-driver=weavemesh",
].join('\n');
const RECREATE =
  "Remove the existing network first, with 'docker compose down' or 'docker network rm'.";

export const createDockerIpamError = (): RequestError =>
  new RequestError(
    'ipam-driver-missing',
    `this network would use Docker's own address allocator, which gives the same addresses to containers on different hosts.\n${DRIVERS}`,
  );

export const createBridgeDriverError = (network: string): RequestError =>
  new RequestError(
    'network-driver-missing',
    `the network ${network} takes its addresses from Weave Net but uses Docker's bridge driver, so it cannot reach other hosts. ${RECREATE}\n${DRIVERS}`,
  );

export const createIpv6PoolError = (): RequestError =>
  new RequestError(
    'pool-invalid',
    "IPv6 pools are not supported, because each container's IPv6 address is derived from its IPv4 address; create the network without --ipv6, or remove 'enable_ipv6', the IPv6 subnet and each 'ipv6_address' from the Compose file",
  );

export function createOutsideRangeError(wanted: Cidr, universe: Cidr): RequestError {
  const subnet = suggestSubnet(universe, 1);
  const lines = [
    `cannot allocate an address from ${formatCidr(wanted)}, which is outside Weave Net's range ${formatCidr(universe)}. Give every container on this network a fixed address, or choose a subnet within the range. ${RECREATE}`,
    'In a Compose file, give the network this line, and move any fixed addresses into the subnet:',
    formatIpamLine(subnet),
    `With 'docker network create', pass --subnet=${subnet}`,
  ];
  return new RequestError('pool-outside-range', lines.join('\n'));
}

export function createOverlapError(first: Cidr, second: Cidr, universe: Cidr): RequestError {
  const subnets = [suggestSubnet(universe, 1), suggestSubnet(universe, 2)];
  const lines = [
    `a container cannot join two networks whose subnets overlap (${formatCidr(first)} and ${formatCidr(second)}). The network "weave" and every network without a subnet use the default subnet. ${RECREATE}`,
    'In a Compose file, give each network its own subnet, with one of these lines:',
    ...subnets.map(formatIpamLine),
    `With 'docker network create', pass --subnet=${subnets.join(' or --subnet=')}`,
  ];
  return new RequestError('subnets-overlap', lines.join('\n'));
}

const formatIpamLine = (subnet: string): string =>
  `    ipam: { driver: weavemesh, config: [{ subnet: ${subnet} }] }`;

/** Divides the allocation range into up to 16 subnets, and returns the nth from the end. */
function suggestSubnet(universe: Cidr, nth: number): string {
  const prefixLength = Math.min(universe.prefixLength + 4, 30);
  const end = toIpv4(universe.address) + 2 ** (32 - universe.prefixLength);
  const start = Math.max(end - nth * 2 ** (32 - prefixLength), toIpv4(universe.address));
  return `${formatIpv4(start as Ipv4)}/${prefixLength}`;
}
