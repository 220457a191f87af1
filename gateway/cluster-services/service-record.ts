/**
 * Defines the records in which a Kubernetes node publishes the cluster's Services. Record 0 is the
 * summary, and the Service ports are spread over the following records, so that a change to one
 * Service resends only a small part of the table. See docs/protocol.md.
 */
import * as z from 'zod';
import { decodeUtf8 } from '../../core/bytes.js';
import { parseHostName } from '../../core/domain-name.js';
import { DecodeError } from '../../core/errors.js';
import { ipBytes, isIpv6, parseCidr, parseIp, parseIpOrNull } from '../../core/ip.js';
import { parsePeerName } from '../../core/peer-name.js';
import { createValidatorFromParser } from '../../core/truncate-and-escape.js';
import { MAX_RECORD_CONTENT_BYTES } from '../../mesh/records/signed-record.js';

/**
 * The number of records (shards) into which the list of Service ports is split. A node always
 * publishes every shard, even an empty one.
 */
export const SERVICE_SHARDS = 32;
export const MAX_SERVICE_RANGES = 32;
export const MAX_ENDPOINTS_PER_PORT = 64;
export const MAX_NAME_SERVERS = 8;

export const ipv4Schema = z
  .string()
  .refine((text) => parseIpOrNull(text) !== null && !isIpv6(parseIp(text)))
  .transform(parseIp);
const portSchema = z.number().int().min(1).max(65_535);

const servicePortSchema = z.object({
  /** The Service's cluster IP. */
  address: ipv4Schema,
  protocol: z.enum(['TCP', 'UDP']),
  port: portSchema,
  /** Whether the Service has `sessionAffinity: ClientIP`. */
  hasAffinity: z.boolean(),
  /** The addresses and ports of the pods that are ready. */
  endpoints: z.array(z.tuple([ipv4Schema, portSchema])).max(MAX_ENDPOINTS_PER_PORT),
});
export type ServicePort = z.infer<typeof servicePortSchema>;

const summarySchema = z.object({
  /** The IPv4 ranges from which cluster IPs are allocated, in CIDR notation. */
  ranges: z.array(z.string().refine(createValidatorFromParser(parseCidr))).max(MAX_SERVICE_RANGES),
  /** The cluster's DNS domain, such as `cluster.local`. */
  domain: z.string().refine(createValidatorFromParser(parseHostName)),
  /** The addresses of the cluster's DNS pods. */
  nameServers: z.array(ipv4Schema).max(MAX_NAME_SERVERS),
  /** Whether the node that published this record has lost contact with the API server. */
  isStale: z.boolean(),
});
type Summary = z.infer<typeof summarySchema>;

/** The Service ranges and DNS settings that a host saves to disk for use after a restart. */
export const savedServicesSchema = summarySchema
  .omit({ isStale: true })
  .extend({ publisher: z.string().refine(createValidatorFromParser(parsePeerName)) });
export type SavedServices = z.infer<typeof savedServicesSchema>;

export interface ServiceTable extends Summary {
  readonly ports: readonly ServicePort[];
}

export type ServiceRecord = { readonly summary: Summary } | { readonly ports: ServicePort[] };

/**
 * Splits a Service table into records for publishing. Returns the JSON text of each record, indexed
 * by record number, and the number of Service ports that were omitted because their record was
 * full. Ports that appear earlier in the table have priority.
 */
export function encodeServiceRecords({ ports, ...summary }: ServiceTable): {
  readonly texts: readonly string[];
  readonly omitted: number;
} {
  const shards = Array.from({ length: SERVICE_SHARDS }, () => ({
    entries: [] as string[],
    bytes: '[]'.length,
  }));
  let omitted = 0;
  for (const port of ports) {
    const index = ipBytes(port.address).reduce((sum, byte) => sum + byte) % SERVICE_SHARDS;
    const shard = shards[index] as (typeof shards)[number];
    const entry = JSON.stringify(port);
    const bytes = shard.bytes + entry.length + ','.length;
    if (bytes > MAX_RECORD_CONTENT_BYTES) omitted += 1;
    else {
      shard.entries.push(entry);
      shard.bytes = bytes;
    }
  }
  // Sort the entries, so that a record's text changes only if its content does.
  const lists = shards.map(({ entries }) => `[${entries.sort().join()}]`);
  return { texts: [JSON.stringify(summary), ...lists], omitted };
}

/**
 * Decodes a Service record. Record 0 is the summary, and the others list Service ports.
 * @throws {DecodeError} If the content is malformed.
 */
export function decodeServiceRecord(
  content: Uint8Array,
  { number }: { readonly number: number },
): ServiceRecord {
  try {
    const value: unknown = JSON.parse(decodeUtf8(content));
    return number === 0
      ? { summary: summarySchema.parse(value) }
      : { ports: z.array(servicePortSchema).parse(value) };
  } catch {
    throw new DecodeError('services-invalid', 'received a malformed list of Kubernetes Services');
  }
}

/** Combines the records from one node into a Service table. Returns null if any are missing. */
export function assembleServiceTable(records: readonly ServiceRecord[]): ServiceTable | null {
  const [summary] = records.flatMap((record) => ('summary' in record ? record.summary : []));
  if (summary === undefined || records.length !== SERVICE_SHARDS + 1) return null;
  return {
    ...summary,
    ports: records.flatMap((record) => ('ports' in record ? record.ports : [])),
  };
}
