/**
 * Parses address arguments, which request either a specific address or an allocation from a subnet.
 * Source: docs/weave-net-2/cli.md 3.
 */

import { parseSubnet } from '../../ipam/space/address-range.js';
import { parseInterfaceCidr } from '../../lib/core/cidr-validation.js';
import { RequestError } from '../../lib/core/errors.js';
import { type Cidr, parseCidr } from '../../lib/core/ip.js';
import { fromNumericIpv4Cidr } from '../../lib/core/numeric-ipv4.js';

export type AddressArgument =
  | { readonly kind: 'exact'; readonly cidr: Cidr }
  /** Any free address in `subnet`, or in the default subnet if that is null. */
  | { readonly kind: 'any'; readonly subnet: Cidr | null };

/**
 * Parses arguments of the form `net:default`, `net:CIDR`, `ip:CIDR` or `CIDR`, in IPv4 or IPv6. An
 * empty list means `net:default`.
 * @throws {RequestError} If an argument is invalid.
 */
export function parseAddressArguments(args: readonly string[]): AddressArgument[] {
  if (args.length === 0) return [{ kind: 'any', subnet: null }];
  return args.map((arg): AddressArgument => {
    if (arg === 'net:default') return { kind: 'any', subnet: null };
    if (arg.startsWith('net:')) {
      const text = arg.slice('net:'.length);
      return {
        kind: 'any',
        subnet: IPV6_NETWORK.test(text) ? parseCidr(text) : parseNetwork(text),
      };
    }
    return { kind: 'exact', cidr: parseInterfaceCidr(arg.replace(/^ip:/, '')) };
  });
}

const IPV6_NETWORK = /^[0-9a-f.]*:[0-9a-f:.]*\/\d{1,3}$/i;

/**
 * Parses an IPv4 subnet.
 * @throws {RequestError} `cidr-invalid` or `ipam-subnet-invalid`, with the same message as Weave
 *   Net 2.
 */
export function parseNetwork(text: string): Cidr {
  if (IPV6_NETWORK.test(text)) {
    throw new RequestError('cidr-invalid', `invalid Non-IPv4 address not supported: ${text}`);
  }
  try {
    return fromNumericIpv4Cidr(parseSubnet(text));
  } catch (error) {
    if (error instanceof RequestError) throw error;
    throw new RequestError('cidr-invalid', (error as Error).message);
  }
}
