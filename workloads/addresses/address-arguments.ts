/**
 * Parses the addresses that users ask for: a certain one, or one that the allocator chooses.
 * Source: docs/reference/cli.md 3.
 */

import { RequestError } from '../../core/errors.js';
import { parseHostCidr } from '../../core/host-cidr.js';
import { type Cidr, parseCidr } from '../../core/ip.js';
import { toCidr } from '../../core/ipv4.js';
import { parseSubnet } from '../../ipam/space/range.js';

export type AddressArgument =
  | { readonly kind: 'exact'; readonly cidr: Cidr }
  /** Chosen by the allocator from a subnet; null: the default subnet. */
  | { readonly kind: 'any'; readonly subnet: Cidr | null };

/**
 * @param words `net:default`, `net:a.b.c.d/n`, `a.b.c.d/n` or `ip:a.b.c.d/n`, or the same with IPv6;
 *   an empty list means `net:default`.
 * @throws {RequestError} with a text for the user
 */
export function parseAddressArguments(words: readonly string[]): AddressArgument[] {
  if (words.length === 0) return [{ kind: 'any', subnet: null }];
  return words.map((word): AddressArgument => {
    if (word === 'net:default') return { kind: 'any', subnet: null };
    if (word.startsWith('net:')) {
      const text = word.slice('net:'.length);
      return {
        kind: 'any',
        subnet: IPV6_NETWORK.test(text) ? parseCidr(text) : parseNetwork(text),
      };
    }
    return { kind: 'exact', cidr: parseHostCidr(word.replace(/^ip:/, '')) };
  });
}

const IPV6_NETWORK = /^[0-9a-f.]*:[0-9a-f:.]*\/\d{1,3}$/i;

/** @throws {RequestError} `cidr-invalid`, `ipam-subnet-invalid`, with the original's text */
export function parseNetwork(text: string): Cidr {
  if (IPV6_NETWORK.test(text)) {
    throw new RequestError('cidr-invalid', `invalid Non-IPv4 address not supported: ${text}`);
  }
  try {
    return toCidr(parseSubnet(text));
  } catch (error) {
    if (error instanceof RequestError) throw error;
    throw new RequestError('cidr-invalid', (error as Error).message);
  }
}
