/** The interface through which the API and other features use the name service. */
import type { NameEntry } from '../../dns/name-entry.js';
import type { NameFilter } from '../../dns/names.js';
import type { RecordData } from '../../dns/record-data.js';

export interface AddNameOptions {
  /**
   * The identifier is that of a container: use its full id, and add nothing if it is not running.
   */
  readonly checkAlive: boolean;
}

/** Calls reject with `RequestError` for errors that the client can correct. */
export interface NamesControl {
  /** With trailing dot. */
  readonly domain: string;
  /** Address of the DNS server for workloads. */
  address(): string;
  addressAndPort(): string;
  /**
   * @param name fully qualified; ignored if it is outside our domain. null: the name derived from
   *   the container.
   */
  add(
    containerId: string,
    record: RecordData,
    name: string | null,
    options: AddNameOptions,
  ): Promise<void>;
  /** Idempotent. */
  remove(filter: NameFilter): Promise<void>;
  /** @returns entries of all peers, including tombstones. */
  list(): readonly NameEntry[];
}
