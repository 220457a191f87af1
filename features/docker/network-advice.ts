/** Errors for Docker networks that cannot work across hosts. Each says what to write instead. */
import { RequestError } from '../../lib/core/errors.ts';
import { type Cidr, formatCidr } from '../../lib/core/ip.ts';
import { formatIpv4, type Ipv4, toIpv4 } from '../../lib/core/numeric-ipv4.ts';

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

const REMOVE_SUBNET =
  "In a Compose file, remove the network's 'config', and with 'docker network create', omit --subnet. Weave Net then chooses a subnet.";

/** @param what A setting of a container that an automatic subnet does not allow. */
export function createNeedsSubnetError(what: string, universe: Cidr): RequestError {
  const subnet = suggestSubnet(universe);
  const lines = [
    `${what} needs a network with its own subnet. ${RECREATE}`,
    'In a Compose file, give the network this line, with a subnet that no other network has:',
    `    ipam: { driver: weavemesh, config: [{ subnet: ${subnet} }] }`,
    `With 'docker network create', pass --subnet=${subnet}`,
  ];
  return new RequestError('subnet-missing', lines.join('\n'));
}

export const createOverlapError = (first: Cidr, second: Cidr): RequestError =>
  new RequestError(
    'subnets-overlap',
    `a container cannot join two networks whose subnets overlap (${formatCidr(first)} and ${formatCidr(second)}). ${RECREATE}\n${REMOVE_SUBNET}`,
  );

export const createSubnetTakenError = (
  subnet: Cidr,
  other: { readonly network: string; readonly subnet: Cidr },
  host: string,
): RequestError =>
  new RequestError(
    'subnets-overlap',
    `the subnet ${formatCidr(subnet)} overlaps that of the network ${other.network} on ${host} (${formatCidr(other.subnet)}). Use the same name if it is the same network, or else another subnet. ${RECREATE}\n${REMOVE_SUBNET}`,
  );

export const createOpenInternalError = (): RequestError =>
  new RequestError(
    'option-invalid',
    `an internal network cannot have the default subnet, which is open to all hosts and workloads.\n${REMOVE_SUBNET}`,
  );

/** @param network The network's name, or null if the engine did not reveal it. */
export const createNoSubnetError = (network: string | null): RequestError =>
  new RequestError(
    'subnet-unavailable',
    network === null
      ? "cannot choose a subnet, because Docker did not answer a request for the network's name; start the container again"
      : `no subnet is available for the network ${network}, because all are in use or belong to unreachable hosts; remove unused networks with 'docker network prune', or check the hosts with 'weave status ipam'`,
  );

/** Divides the allocation range into up to 16 subnets, and returns the last. */
function suggestSubnet(universe: Cidr): string {
  const prefixLength = Math.min(universe.prefixLength + 4, 30);
  const end = toIpv4(universe.address) + 2 ** (32 - universe.prefixLength);
  const start = Math.max(end - 2 ** (32 - prefixLength), toIpv4(universe.address));
  return `${formatIpv4(start as Ipv4)}/${prefixLength}`;
}
