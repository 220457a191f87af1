/** The records in which a host offers LAN routes and an exit node. See spec/protocol.md. */

import * as z from 'zod';
import { describeReservedRangeOverlap } from '../../lib/core/cidr-validation.ts';
import { DecodeError, RequestError } from '../../lib/core/errors.ts';
import {
  type Cidr,
  cidrsOverlap,
  formatCidr,
  type Ip,
  ipBytes,
  ipFromBytes,
  isIpv6,
  networkOf,
  parseCidr,
  parseIp,
} from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { decodeJson } from '../../lib/core/schemas.ts';
import {
  createValidatorFromParser,
  truncateForErrorMessage,
} from '../../lib/core/untrusted-text.ts';

/** Maximum number of networks that one gateway may advertise. */
export const MAX_OFFERS = 32;
export const MAX_ROUTES = 256;
/** Maximum number of other gateways that a gateway lists as being on its LAN. */
export const MAX_SAME_LAN = 8;
export const MAX_PROBE_TARGETS = 3;
/** Maximum number of addresses that a gateway publishes from its ARP cache. */
export const MAX_NEIGHBOURS = 8;
const MAX_EXIT_ADDRESSES = 32;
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

const addressSchema = z.ipv4().transform(parseIp);
export const networkSchema = z
  .string()
  .refine(createValidatorFromParser(parseRoutedNetwork))
  .transform((text) => formatCidr(parseRoutedNetwork(text)));
export const siteSchema = z
  .string()
  .regex(/^\w[\w.-]{0,31}$/, 'expected up to 32 letters, digits, dots and hyphens');

/** The fields of a route advertisement (offer) that the gateway saves on disk. */
export const savedOfferSchema = z.object({
  network: networkSchema,
  /**
   * Orders the gateways that advertise the same subnet. A gateway that advertised it earlier has a
   * lower number, and is preferred.
   */
  rank: z.number().min(0),
  /** The site name given with `weave route add --site`, or null if none was given. */
  site: siteSchema.nullable(),
  /** False if the gateway keeps source addresses (`--no-masquerade`). */
  masquerade: z.boolean().default(true),
  /** The peer names of the other gateways that this gateway has found on its LAN. */
  sameLan: z.array(z.string().regex(/^[\da-f:]{17}$/)).max(MAX_SAME_LAN),
});

const offerSchema = savedOfferSchema.extend({
  /** Whether the gateway can currently forward to the network. */
  isActive: z.boolean(),
  /** The gateway's interface on the LAN, or null if it has no IPv4 address there. */
  nic: z.object({ address: addressSchema, mac: z.string().regex(/^[\da-f:]{0,64}$/) }).nullable(),
  /** Machines in the network that reply to the gateway's pings. */
  probeTargets: z.array(addressSchema).max(MAX_PROBE_TARGETS),
  /** Whether the gateway's interface has a carrier, but nothing on the LAN answers it. */
  isCutOff: z.boolean().default(false),
  /** Whether every ARP request that the gateway's kernel sends on the LAN goes unanswered. */
  isSilent: z.boolean().default(false),
  /** Whether the LAN's traffic for the overlay last arrived at this gateway of its site. */
  isReturnPath: z.boolean().default(false),
  /** Addresses from the gateway's ARP cache, listed while a gateway of its site does not answer. */
  neighbours: z.array(addressSchema).max(MAX_NEIGHBOURS).default([]),
});
export type Offer = z.infer<typeof offerSchema>;

export interface Gateway {
  readonly name: PeerName;
  /** The gateway's overlay addresses. */
  readonly addresses: readonly Ip[];
  readonly offer: Offer;
  readonly isAvailable: boolean;
}

export const advertisementSchema = z.object({
  /** The gateway's overlay addresses. */
  addresses: z.array(addressSchema).max(MAX_OFFERS),
  offers: z.array(offerSchema).max(MAX_OFFERS),
});

const networkList = z
  .array(z.string().refine(createValidatorFromParser(parseCidr)))
  .max(MAX_ROUTES);
const recordSchema = advertisementSchema.extend({
  /** The advertised networks to which this host already has its own route. */
  locallyRouted: networkList,
  /**
   * The advertised networks that this host cannot use, because it shares no overlay subnet with
   * their gateway.
   */
  unreachable: networkList,
  /** The advertised networks that this host has declined, or has not accepted yet. */
  notAccepted: networkList,
  /**
   * False if this host uses LAN routes but has IP forwarding disabled, so that its workloads cannot
   * use them.
   */
  isForwarding: z.boolean(),
});
export type RouteRecord = z.infer<typeof recordSchema>;

export const EMPTY_RECORD: RouteRecord = {
  addresses: [],
  offers: [],
  locallyRouted: [],
  unreachable: [],
  notAccepted: [],
  isForwarding: true,
};

/**
 * Decodes the JSON in which a host publishes its LAN routes.
 * @throws {DecodeError} If the content is malformed.
 */
export const decodeRouteRecord = (content: Uint8Array): RouteRecord =>
  decodeJson(
    recordSchema,
    content,
    'routes-invalid',
    'received a malformed LAN route advertisement',
  );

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

/**
 * Encodes an exit node's IPv4 addresses. An empty list means that the host is no longer an exit
 * node.
 */
export function encodeExitRecord(addresses: readonly Ip[]): Uint8Array {
  const listed = addresses.slice(0, MAX_EXIT_ADDRESSES);
  return Uint8Array.of(listed.length, ...listed.flatMap((address) => [...ipBytes(address)]));
}

/**
 * Decodes an exit node's IPv4 addresses. Trailing bytes are ignored.
 * @throws {DecodeError} If the content is truncated or lists too many addresses.
 */
export function decodeExitRecord(content: Uint8Array): Ip[] {
  const count = content[0] ?? 0;
  if (count > MAX_EXIT_ADDRESSES || content.length < 1 + 4 * count) {
    throw new DecodeError('exit-node-invalid', 'received a malformed exit node advertisement');
  }
  return Array.from({ length: count }, (_, at) =>
    ipFromBytes(content.subarray(1 + 4 * at, 5 + 4 * at)),
  );
}
