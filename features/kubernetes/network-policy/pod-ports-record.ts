/**
 * Defines the record in which a node publishes the addresses of its pods. The record has these
 * fields, with sizes in bytes:
 *
 *   router UID 8 ‖ node name ‖ for each port: pod ‖ count 1 ‖ for each address: length 1 ‖ address
 *
 * The node name and the pod (`PodPort.pod`) are ASCII strings with a 2-byte length.
 */
import { ByteReader, ByteWriter, decodeUtf8, encodeUtf8 } from '../../../lib/core/bytes.js';
import { DecodeError } from '../../../lib/core/errors.js';
import { type Ip, ipBytes, ipFromBytes } from '../../../lib/core/ip.js';
import type { PortOwnership } from './compiler/remote-pod-ports.js';

export interface PodPortsRecord {
  /** The publishing router's UID in the topology, which changes whenever the router restarts. */
  readonly uid: bigint;
  readonly nodeName: string;
  readonly ports: readonly PortOwnership[];
}

/** Matches every valid node name, `NAMESPACE/NAME`, and result of `formatPodId`. */
const NAME = /^[\w.:/-]{0,400}$/;

/** Encodes a record. A name that no Kubernetes object can have is replaced by an empty string. */
export function encodePodPortsRecord({ uid, nodeName, ports }: PodPortsRecord): Uint8Array {
  const writer = new ByteWriter().u64be(uid);
  const writeName = (name: string): void => {
    const bytes = encodeUtf8(NAME.test(name) ? name : '');
    writer.u16be(bytes.length).bytes(bytes);
  };
  writeName(nodeName);
  for (const { pod, addresses } of ports) {
    writeName(pod);
    const listed = addresses.slice(0, 255).map(ipBytes);
    writer.u8(listed.length);
    for (const bytes of listed) writer.u8(bytes.length).bytes(bytes);
  }
  return writer.finish();
}

/** @throws {DecodeError} If the record is malformed. */
export function decodePodPortsRecord(content: Uint8Array): PodPortsRecord {
  const reader = new ByteReader(content);
  const readName = (): string => {
    const name = decodeUtf8(reader.bytes(reader.u16be()));
    if (NAME.test(name)) return name;
    throw new DecodeError('record-invalid', 'a record of pod addresses contains an invalid name');
  };
  const readAddress = (): Ip => {
    const bytes = reader.bytes(reader.u8());
    if (bytes.length === 4 || bytes.length === 16) return ipFromBytes(bytes);
    throw new DecodeError(
      'record-invalid',
      'a record of pod addresses contains an invalid address',
    );
  };
  const uid = reader.u64be();
  const nodeName = readName();
  const ports: PortOwnership[] = [];
  while (reader.remainingBytes > 0) {
    ports.push({ pod: readName(), addresses: Array.from({ length: reader.u8() }, readAddress) });
  }
  return { uid, nodeName, ports };
}
