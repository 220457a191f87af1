/**
 * Holds the one verdict on each publication. Its target publishes the verdict in a host record, so
 * that every host shows the same. The record is a list of these entries:
 *
 *   hash of the publication's text 8 ‖ IPv4 finding u8 ‖ IPv6 finding u8
 *
 * Source: spec/protocol.md 8.2.
 */
import { ByteReader, ByteWriter, equalBytes } from '../../lib/core/bytes.ts';
import { sha256TruncatedTo64Bits } from '../../lib/core/crypto/digest.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Mesh } from '../../mesh/mesh.ts';
import { HOST_RECORD_TYPE } from '../../mesh/records/signed-record.ts';
import { FINDINGS, type Verdict, verdictOf } from './verdict.ts';

type Entry = readonly [hash: string, verdict: Verdict];

const hashOf = (text: string): bigint => sha256TruncatedTo64Bits(text);

export function encodeVerdicts(verdicts: Iterable<readonly [text: string, Verdict]>): Uint8Array {
  const writer = new ByteWriter();
  for (const [text, verdict] of verdicts)
    writer.u64be(hashOf(text)).u8(FINDINGS.indexOf(verdict[4])).u8(FINDINGS.indexOf(verdict[6]));
  return writer.finish();
}

/** @throws {DecodeError} `truncated` */
export function decodeVerdicts(content: Uint8Array): Entry[] {
  const reader = new ByteReader(content);
  const readFinding = () => FINDINGS[reader.u8()] ?? 'untested';
  const entries: Entry[] = [];
  while (reader.remainingBytes > 0)
    entries.push([reader.u64be().toString(16), { 4: readFinding(), 6: readFinding() }]);
  return entries;
}

export class VerdictBoard {
  readonly #mesh: Mesh;
  /** The verdicts by target and hash. The record store limits their number. */
  readonly #verdicts = new Map<PeerName, ReadonlyMap<string, Verdict>>();
  #published: Uint8Array = new Uint8Array(0);

  /** Subscribes to the records, so the mesh must not have started yet. */
  constructor(mesh: Mesh) {
    this.#mesh = mesh;
    mesh.records.subscribe(HOST_RECORD_TYPE.verdicts, {
      decode: decodeVerdicts,
      onRecords: (host, [entries = []]) => {
        if (host !== mesh.topology.self.name) this.#store(host, entries);
      },
    });
  }

  /** Returns the verdict that a target has published for a publication's text. */
  find(target: PeerName, text: string): Verdict {
    return this.#verdicts.get(target)?.get(hashOf(text).toString(16)) ?? verdictOf('untested');
  }

  /** Replaces the verdicts on the publications that lead to this host. */
  publish(verdicts: Iterable<readonly [text: string, Verdict]>): void {
    const content = encodeVerdicts(verdicts);
    if (equalBytes(content, this.#published)) return;
    this.#published = content;
    this.#store(this.#mesh.topology.self.name, decodeVerdicts(content));
    this.#mesh.records.publish(HOST_RECORD_TYPE.verdicts, 0, content);
  }

  #store(host: PeerName, entries: readonly Entry[]): void {
    if (entries.length === 0) this.#verdicts.delete(host);
    else this.#verdicts.set(host, new Map(entries));
  }
}
