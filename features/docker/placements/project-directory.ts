/**
 * Lists each host's copies of the placed Compose projects. Unlike the directory of containers, it
 * includes the services that are only on Docker's own networks. Source: spec/protocol.md 8.2.
 */
import * as z from 'zod';
import { encodeUtf8, equalBytes } from '../../../lib/core/bytes.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { decodeJson } from '../../../lib/core/schemas.ts';
import type { RecordStore } from '../../../mesh/records/record-store.ts';
import { HOST_RECORD_TYPE, MAX_RECORD_CONTENT_BYTES } from '../../../mesh/records/signed-record.ts';
import { SERVICE_NAME } from '../state.ts';

const services = z.array(z.string().regex(SERVICE_NAME));
const copies = z.array(
  z.object({
    project: z.string().regex(/^[\w-]{1,63}$/),
    /** The services for which the host's override was written. */
    applied: services,
    running: services,
  }),
);

export type ProjectCopy = z.infer<typeof copies>[number];

/** @throws {DecodeError} `record-invalid` */
export const decodeProjectCopies = (content: Uint8Array): ProjectCopy[] =>
  decodeJson(copies, content, 'record-invalid', 'not a list of projects');

/** Leaves out the last projects if the record would be too large. */
export function encodeProjectCopies(all: readonly ProjectCopy[]): Uint8Array {
  let bytes = 1;
  const fitting = all.filter((copy) => {
    bytes += JSON.stringify(copy).length + 1;
    return bytes <= MAX_RECORD_CONTENT_BYTES;
  });
  return encodeUtf8(fitting.length === 0 ? '' : JSON.stringify(fitting));
}

type Records = Pick<RecordStore, 'subscribe' | 'publish' | 'recordsFrom'>;

export class ProjectDirectory {
  readonly #localPeer: PeerName;
  readonly #records: Records;
  /** The record store limits the number of hosts. */
  readonly #copiesByHost = new Map<PeerName, readonly ProjectCopy[]>();

  constructor(localPeer: PeerName, records: Records) {
    this.#localPeer = localPeer;
    this.#records = records;
    records.subscribe(HOST_RECORD_TYPE.projects, {
      decode: decodeProjectCopies,
      onRecords: (host, lists) => {
        if (lists.length === 0 || host === localPeer) this.#copiesByHost.delete(host);
        else this.#copiesByHost.set(host, lists.flat());
      },
    });
  }

  /** Lists the other hosts' copies of a project. */
  find(project: string): (ProjectCopy & { readonly host: PeerName })[] {
    return [...this.#copiesByHost]
      .sort(([a], [b]) => a - b)
      .flatMap(([host, all]) =>
        all.flatMap((copy) => (copy.project === project ? { ...copy, host } : [])),
      );
  }

  /** Replaces this host's copies. Until the first call, those of the previous run stand. */
  publish(all: readonly ProjectCopy[]): void {
    const content = encodeProjectCopies(all);
    const [before] = this.#records.recordsFrom(this.#localPeer, HOST_RECORD_TYPE.projects);
    if (!equalBytes(content, before?.content ?? new Uint8Array(0)))
      this.#records.publish(HOST_RECORD_TYPE.projects, 0, content);
  }
}
