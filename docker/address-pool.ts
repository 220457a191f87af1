/**
 * Address pools as container engines name them. The identifier of a pool contains everything about
 * it, in the form that Weave Net 2 used, so that nothing has to be stored for a pool and networks
 * of that version stay usable. Source: docs/reference/docker.md 1 "Routes".
 */
import { errorText, RequestError } from '../core/errors.js';
import { type Cidr, cidrContains, formatCidr } from '../core/ip.js';
import { toCidr } from '../core/ipv4.js';
import { parseSubnet } from '../ipam/space/range.js';

export interface AddressPool {
  /** Gives its prefix length to all addresses. */
  readonly subnet: Cidr;
  /** Part of the subnet from which addresses are chosen (`--ip-range`). */
  readonly range: Cidr;
}

/** Networks of Weave Net 1.x. */
const OLDEST_ID = 'weavepool';

/**
 * @param subnet empty: the default subnet.
 * @param range empty: the whole subnet.
 * @throws {RequestError} `pool-invalid`
 */
export function makePool(subnet: string, range: string, defaultSubnet: Cidr): AddressPool {
  const whole = subnet === '' ? defaultSubnet : parse('subnet', subnet);
  const part = range === '' ? whole : parse('IP range', range);
  if (part.prefixLength < whole.prefixLength || !cidrContains(whole, part.address)) {
    const text = `the IP range ${formatCidr(part)} is not within the subnet ${formatCidr(whole)}`;
    throw new RequestError('pool-invalid', text);
  }
  return { subnet: whole, range: part };
}

export const poolId = ({ subnet, range }: AddressPool): string =>
  `weave-${formatCidr(subnet)}-${formatCidr(range)}`;

/** @throws {RequestError} `pool-invalid` */
export function parsePoolId(id: string, defaultSubnet: Cidr): AddressPool {
  if (id === OLDEST_ID) return { subnet: defaultSubnet, range: defaultSubnet };
  const [, subnet = '', range = ''] = /^weave-([\d./]+)-([\d./]+)$/.exec(id) ?? [];
  if (subnet !== '') return makePool(subnet, range, defaultSubnet);
  throw new RequestError('pool-invalid', `Unrecognized pool ID: ${id.slice(0, 100)}`);
}

function parse(what: string, text: string): Cidr {
  try {
    return toCidr(parseSubnet(text));
  } catch (error) {
    throw new RequestError('pool-invalid', `${what}: ${errorText(error)}`);
  }
}
