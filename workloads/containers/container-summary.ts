/**
 * Defines the summary that a host publishes about each of its containers, and its wire format:
 *
 *   ID 32 ‖ health u8 ‖ replica number u32 ‖ name ‖ project ‖ service ‖
 *   count u8 ‖ count × (IPv4 address 4 ‖ prefix length u8)
 *
 * Each string has an 8-bit length prefix. Source: docs/protocol.md 8.2.
 */
import {
  ByteReader,
  ByteWriter,
  decodeUtf8,
  encodeUtf8,
  fromHex,
  toHex,
} from '../../lib/core/bytes.js';
import type { ComposeReplica } from '../../lib/core/compose-labels.js';
import { CONTAINER_HEALTH_STATES, type ContainerHealth } from '../../lib/core/container-types.js';
import { DecodeError } from '../../lib/core/errors.js';
import { formatCidr, ipBytes, ipFromBytes, parseCidr } from '../../lib/core/ip.js';
import { toSafeWord } from '../../lib/core/untrusted-text.js';

export interface ContainerSummary {
  /** The full container ID. */
  readonly id: string;
  readonly name: string;
  /** The container's place in its project, or null if Compose did not create it. */
  readonly replica: ComposeReplica | null;
  readonly health: ContainerHealth;
  /** The IPv4 overlay addresses with their prefix lengths. Empty if they are unknown. */
  readonly cidrs: readonly string[];
}

/** Maximum number of summaries per record. At their largest, they take 30 KiB of its 32 KiB. */
export const MAX_SUMMARIES_PER_RECORD = 64;
/** Maximum number of records per host. They cover all 1,023 ports that a Linux bridge can have. */
export const MAX_SUMMARY_RECORDS = 16;
const MAX_TEXT_CHARS = 128;
const MAX_REPLICA_NUMBER = 0xffff_ffff;
/** A container with more addresses lists none, because a partial list would look complete. */
const MAX_ADDRESSES = 8;
const ID_BYTES = 32;

/** Returns whether a container should receive requests. */
export const isReady = ({ health }: Pick<ContainerSummary, 'health'>): boolean =>
  health === 'none' || health === 'healthy';

export function encodeContainerSummaries(summaries: readonly ContainerSummary[]): Uint8Array {
  const writer = new ByteWriter();
  for (const { id, name, replica, health, cidrs } of summaries) {
    writer.bytes(fromHex(id)).u8(CONTAINER_HEALTH_STATES.indexOf(health));
    writer.u32be(Math.max(0, Math.min(replica?.number ?? 0, MAX_REPLICA_NUMBER)));
    for (const text of [name, replica?.project ?? '', replica?.service ?? '']) {
      const bytes = encodeUtf8(toSafeWord(text, MAX_TEXT_CHARS));
      writer.u8(bytes.length).bytes(bytes);
    }
    const listed = cidrs.length > MAX_ADDRESSES ? [] : cidrs.map(parseCidr);
    writer.u8(listed.length);
    for (const { address, prefixLength } of listed) writer.bytes(ipBytes(address)).u8(prefixLength);
  }
  return writer.finish();
}

/** @throws {DecodeError} `truncated` or `record-invalid`. */
export function decodeContainerSummaries(content: Uint8Array): ContainerSummary[] {
  const reader = new ByteReader(content);
  const text = (): string => toSafeWord(decodeUtf8(reader.bytes(reader.u8())), MAX_TEXT_CHARS);
  const summaries: ContainerSummary[] = [];
  while (reader.remainingBytes > 0) {
    if (summaries.length === MAX_SUMMARIES_PER_RECORD)
      throw new DecodeError('record-invalid', 'record lists too many containers');
    const id = toHex(reader.bytes(ID_BYTES));
    const health = CONTAINER_HEALTH_STATES[reader.u8()] ?? 'unhealthy';
    const number = reader.u32be() || null;
    const [name, project, service] = [text(), text(), text()];
    const replica = project === '' ? null : { project, service, number };
    summaries.push({ id, name, replica, health, cidrs: readCidrs(reader) });
  }
  return summaries;
}

function readCidrs(reader: ByteReader): string[] {
  const length = reader.u8();
  if (length > MAX_ADDRESSES)
    throw new DecodeError('record-invalid', 'container has too many addresses');
  return Array.from({ length }, () => {
    const [address, prefixLength] = [ipFromBytes(reader.bytes(4)), reader.u8()];
    if (prefixLength > 32) throw new DecodeError('record-invalid', 'prefix length is above 32');
    return formatCidr({ address, prefixLength });
  });
}
