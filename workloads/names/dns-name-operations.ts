/** The interface through which the API and other features use the name service. */
import type { DnsNameEntry } from '../../dns/name-entry.js';
import type { DnsEntryFilter } from '../../dns/name-registry.js';
import type { DnsRecordData } from '../../dns/record-data.js';

export interface AddDnsNameOptions {
  /**
   * Whether the ID refers to a container. If so, the ID is expanded to the full container ID, and
   * the name is only added if the container is running.
   */
  readonly checkAlive: boolean;
}

/**
 * The DNS operations used by the API. Errors that the client can correct are reported as
 * `RequestError`.
 */
export interface DnsNameOperations {
  /** The DNS domain, with a trailing dot. */
  readonly domain: string;
  /** Returns the DNS server address that workloads should use. */
  address(): string;
  addressAndPort(): string;
  /**
   * Registers a DNS record, and returns whether it is new.
   * @param name A fully qualified name within the domain, or null to derive the name from the
   *   container.
   */
  add(
    containerId: string,
    record: DnsRecordData,
    name: string | null,
    options: AddDnsNameOptions,
  ): Promise<boolean>;
  /** Removes the matching local records, and returns whether there were any. */
  remove(filter: DnsEntryFilter): Promise<boolean>;
  /** Returns the entries of all peers, including tombstones. */
  list(): readonly DnsNameEntry[];
}
