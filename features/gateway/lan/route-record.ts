/** Defines the record in which a host publishes its LAN routes. See docs/protocol.md. */
import * as z from 'zod';
import { decodeUtf8 } from '../../../lib/core/bytes.js';
import { DecodeError } from '../../../lib/core/errors.js';
import { formatCidr, isIpv6, parseCidr, parseIp, parseIpOrNull } from '../../../lib/core/ip.js';
import { createValidatorFromParser } from '../../../lib/core/truncate-and-escape.js';
import { parseRoutedNetwork } from './parse-routed-network.js';

/** Maximum number of networks that one gateway may advertise. */
export const MAX_OFFERS = 32;
export const MAX_ROUTES = 256;
/** Maximum number of other gateways that a gateway lists as being on its LAN. */
export const MAX_SAME_LAN = 8;
export const MAX_PROBE_TARGETS = 3;
/** Maximum number of addresses that a gateway publishes from its ARP cache. */
export const MAX_NEIGHBOURS = 8;

const addressSchema = z
  .string()
  .refine((text) => parseIpOrNull(text) !== null && !isIpv6(parseIp(text)))
  .transform(parseIp);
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
export function decodeRouteRecord(content: Uint8Array): RouteRecord {
  try {
    return recordSchema.parse(JSON.parse(decodeUtf8(content)));
  } catch {
    throw new DecodeError('routes-invalid', 'received a malformed LAN route advertisement');
  }
}
