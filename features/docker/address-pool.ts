/**
 * Creates and parses the address pools of the Docker IPAM driver. A pool ID encodes the whole pool,
 * in the format that Weave Net 2 used. Pools therefore need no stored state, and networks that
 * Weave Net 2 created keep working.
 *
 * Docker's request for a pool does not say which network it is for. A network without a subnet
 * therefore gets a random token, which is both part of its pool ID and its gateway address. The
 * engine stores the gateway with the network, so the token later leads to the network's name.
 * Source: spec/weave-net-2/docker.md 1 "Routes".
 */

import { randomBytes } from 'node:crypto';
import { parseSubnet } from '../../ipam/space/address-range.ts';
import { errorText, RequestError } from '../../lib/core/errors.ts';
import { type Cidr, cidrCovers, formatCidr } from '../../lib/core/ip.ts';
import { fromNumericIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';

export interface AddressPool {
  /** The network's subnet, which determines the prefix length of every address in the pool. */
  readonly subnet: Cidr;
  /** The part of the subnet from which addresses are allocated (`--ip-range`). */
  readonly range: Cidr;
  /** For an automatic subnet, the part of the allocation range that stands for it. */
  readonly allocatedFrom?: Cidr;
  /** For a user's `range` outside the allocation range, the stand-ins of its addresses. */
  readonly standIns?: Cidr;
}

const AUTOMATIC_POOL_PREFIX = 'weave-automatic-';

/** Returns a new token. It is an address in 0.0.0.0/8, which no interface can have. */
export const createPoolToken = (): string => `0.${randomBytes(3).join('.')}`;

export const formatAutomaticPoolId = (token: string): string => AUTOMATIC_POOL_PREFIX + token;

/** Returns the token in a pool ID, or null if the network has its own subnet. */
export const findTokenInPoolId = (id: string): string | null =>
  id.startsWith(AUTOMATIC_POOL_PREFIX) ? id.slice(AUTOMATIC_POOL_PREFIX.length) : null;

/** Returns the token in a network's gateway address, which may have a prefix length, or null. */
export const findTokenInGateway = (gateway = ''): string | null =>
  /^0(\.\d+){3}/.exec(gateway === '0.0.0.0' ? '' : gateway)?.[0] ?? null;

/** The pool ID of networks that Weave Net 1.x created. */
const V1_POOL_ID = 'weavepool';

/**
 * Builds a pool from two CIDR strings. An empty `range` selects the whole subnet.
 * @throws {RequestError} `pool-invalid`
 */
export function createAddressPool(subnet: string, range: string): AddressPool {
  const whole = parse('subnet', subnet);
  const part = range === '' ? whole : parse('IP range', range);
  if (!cidrCovers(whole, part)) {
    const text = `the IP range ${formatCidr(part)} is not within the subnet ${formatCidr(whole)}`;
    throw new RequestError('pool-invalid', text);
  }
  return { subnet: whole, range: part };
}

export const formatPoolId = ({ subnet, range }: AddressPool): string =>
  `weave-${formatCidr(subnet)}-${formatCidr(range)}`;

/**
 * Decodes a pool ID into its subnet and range.
 * @throws {RequestError} `pool-invalid`
 */
export function parsePoolId(id: string, defaultSubnet: Cidr): AddressPool {
  if (id === V1_POOL_ID) return { subnet: defaultSubnet, range: defaultSubnet };
  const [, subnet = '', range = ''] = /^weave-([\d./]+)-([\d./]+)$/.exec(id) ?? [];
  if (subnet !== '') return createAddressPool(subnet, range);
  throw new RequestError('pool-invalid', `Unrecognized pool ID: ${id.slice(0, 100)}`);
}

function parse(what: string, text: string): Cidr {
  try {
    return fromNumericIpv4Cidr(parseSubnet(text));
  } catch (error) {
    throw new RequestError('pool-invalid', `${what}: ${errorText(error)}`);
  }
}
