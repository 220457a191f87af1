/** Validates the networks that `weave route` accepts. */

import { describeReservedRangeOverlap } from '../../../lib/core/cidr-validation.js';
import { RequestError } from '../../../lib/core/errors.js';
import { type Cidr, cidrsOverlap, isIpv6, networkOf, parseCidr } from '../../../lib/core/ip.js';
import {
  createValidatorFromParser,
  truncateForErrorMessage,
} from '../../../lib/core/truncate-and-escape.js';

/**
 * The shortest prefix length that a gateway may advertise. A larger network would divert much of
 * every host's Internet traffic.
 */
const MIN_PREFIX_BITS = 8;
/**
 * The IPv4 link-local range. It is never routed over the overlay, because cloud metadata services
 * in this range serve instance credentials.
 */
const LINK_LOCAL = parseCidr('169.254.0.0/16');

/**
 * Parses a network that is to be routed.
 * @throws {RequestError} `network-invalid` if it is malformed, too large, reserved or not IPv4.
 */
export function parseRoutedNetwork(text: string): Cidr {
  const invalid = (why: string): RequestError =>
    new RequestError('network-invalid', `cannot route ${truncateForErrorMessage(text)}: ${why}`);
  if (!createValidatorFromParser(parseCidr)(text))
    throw invalid('expected a network like 192.168.1.0/24');
  const network = networkOf(parseCidr(text));
  if (isIpv6(network.address)) throw invalid('only IPv4 networks are supported');
  if (network.prefixLength < MIN_PREFIX_BITS) {
    throw invalid(
      `a network this large would override the default route on every host; use a prefix length of at least /${MIN_PREFIX_BITS}, or run 'weave route add default' to make this host an exit node`,
    );
  }
  const reserved = cidrsOverlap(network, LINK_LOCAL)
    ? 'the network contains link-local addresses'
    : describeReservedRangeOverlap(network);
  if (reserved !== null) throw invalid(reserved);
  return network;
}
