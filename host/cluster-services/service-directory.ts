/**
 * Chooses which published Service table this host uses. A table decides where this host's
 * connections and DNS queries go, so only an admin's table counts in a network with a password.
 */
import { canonicalizeDomainName } from '../../core/domain-name.js';
import { type Cidr, cidrContains, type Ip } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../../mesh/records/record.js';
import { assembleServiceTable, decodeServiceRecord, type ServiceTable } from './service-record.js';

export interface ServiceDirectoryDeps {
  readonly records: Pick<RecordPubSub, 'subscribe'>;
  /** The IPAM range. Endpoints and DNS servers outside it are ignored. */
  readonly range: Cidr;
  readonly isTrusted: (peer: PeerName) => boolean;
  readonly canReach: (peer: PeerName) => boolean;
  readonly hasLeft: (peer: PeerName) => boolean;
}

/** The DNS domains that the cluster serves, in canonical form, and the servers to query. */
export interface ClusterDns {
  readonly domains: readonly string[];
  readonly servers: readonly Ip[];
}

export class ServiceDirectory {
  readonly #deps: ServiceDirectoryDeps;
  readonly #tables = new Map<PeerName, ServiceTable>();
  #chosen: { readonly publisher: PeerName; readonly table: ServiceTable } | null = null;

  /** Creates the directory. Call this before the mesh starts, so that no record is missed. */
  constructor(deps: ServiceDirectoryDeps) {
    this.#deps = deps;
    deps.records.subscribe(HOST_RECORD_TYPE.services, {
      decode: decodeServiceRecord,
      onRecords: (publisher, records) => {
        const table = assembleServiceTable(records);
        if (table === null) this.#tables.delete(publisher);
        else this.#tables.set(publisher, restrictToOverlay(table, deps.range));
      },
    });
  }

  /**
   * Returns the table to use, or null if there is none. If no publisher is available, the last
   * table stays in use, because the pods that it lists are probably still running.
   */
  select(): ServiceTable | null {
    const { isTrusted, canReach, hasLeft } = this.#deps;
    const [best] = [...this.#tables]
      .filter(([publisher]) => isTrusted(publisher) && canReach(publisher))
      .sort(([a, first], [b, second]) => Number(first.isStale) - Number(second.isStale) || a - b);
    if (best !== undefined) this.#chosen = { publisher: best[0], table: best[1] };
    else if (this.#chosen !== null && hasLeft(this.#chosen.publisher)) this.#chosen = null;
    return this.#chosen?.table ?? null;
  }

  /**
   * Returns the DNS settings of the selected table. Only the two subdomains that Kubernetes defines
   * are included, because a cluster's domain may also be a domain that is in use elsewhere.
   */
  get dns(): ClusterDns | null {
    if (this.#chosen === null) return null;
    const { domain, nameServers } = this.#chosen.table;
    const domains = ['svc', 'pod'].map((label) => canonicalizeDomainName(`${label}.${domain}`));
    return { domains, servers: nameServers };
  }
}

/**
 * Removes the addresses outside the overlay. A user of the cluster can write any address into an
 * EndpointSlice, and could otherwise direct this host's traffic to its own LAN.
 */
function restrictToOverlay(table: ServiceTable, range: Cidr): ServiceTable {
  return {
    ...table,
    nameServers: table.nameServers.filter((address) => cidrContains(range, address)),
    ports: table.ports.map((port) => ({
      ...port,
      endpoints: port.endpoints.filter(([address]) => cidrContains(range, address)),
    })),
  };
}
