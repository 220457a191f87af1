/**
 * Chooses which published Service table this host uses. A table decides where this host's
 * connections and DNS queries go, so only an admin's table counts in a network with a password.
 */
import { isDeepStrictEqual } from 'node:util';
import { canonicalizeDomainName } from '../../core/domain-name.js';
import { type Cidr, cidrContains, type Ip } from '../../core/ip.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../../mesh/records/record.js';
import {
  assembleServiceTable,
  decodeServiceRecord,
  type SavedServices,
  type ServicePort,
  type ServiceRecord,
  type ServiceTable,
} from './service-record.js';

export interface ServiceDirectoryDeps {
  readonly records: Pick<RecordPubSub, 'subscribe'>;
  readonly store: StoredState<{ clusterServices: SavedServices | null }>;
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

export interface SelectedServices extends Omit<ServiceTable, 'ports'> {
  /** The Service ports, or null if no table has arrived since the router started. */
  readonly ports: readonly ServicePort[] | null;
}

interface Publication {
  readonly records: readonly ServiceRecord[];
  /**
   * The assembled table, or null if records are missing. It is computed on first use, so that an
   * untrusted host cannot make this router process a large table by updating one small record.
   */
  table?: ServiceTable | null;
}

export class ServiceDirectory {
  readonly #deps: ServiceDirectoryDeps;
  readonly #publications = new Map<PeerName, Publication>();
  #chosen: { readonly publisher: PeerName; readonly table: SelectedServices } | null = null;

  /** Creates the directory. Call this before the mesh starts, so that no record is missed. */
  constructor(deps: ServiceDirectoryDeps) {
    this.#deps = deps;
    deps.records.subscribe(HOST_RECORD_TYPE.services, {
      decode: decodeServiceRecord,
      onRecords: (publisher, records) => {
        if (records.length === 0) this.#publications.delete(publisher);
        else this.#publications.set(publisher, { records });
      },
    });
    const saved = deps.store.state.clusterServices;
    if (saved === null) return;
    const { publisher: name, ...summary } = saved;
    const publisher = parsePeerName(name);
    // The publisher is not trusted if this host has since joined a different network.
    if (!deps.isTrusted(publisher)) return;
    this.#chosen = { publisher, table: { ...summary, isStale: true, ports: null } };
  }

  /**
   * Returns the table to use, or null if there is none. If no publisher is available, the last
   * table stays in use, because the pods that it lists are probably still running. Its ranges and
   * DNS settings also survive a restart, so that the cluster's traffic and DNS queries are not sent
   * to the default gateway and the host's resolvers.
   */
  select(): SelectedServices | null {
    const { isTrusted, canReach, hasLeft } = this.#deps;
    const [best] = [...this.#publications]
      .filter(([publisher]) => isTrusted(publisher) && canReach(publisher))
      .flatMap(([publisher, publication]) => {
        const table = this.#tableOf(publication);
        return table === null ? [] : { publisher, table };
      })
      .sort(
        (a, b) => Number(a.table.isStale) - Number(b.table.isStale) || a.publisher - b.publisher,
      );
    if (best !== undefined) this.#chosen = best;
    else if (this.#chosen !== null && hasLeft(this.#chosen.publisher)) this.#chosen = null;
    this.#save();
    return this.#chosen?.table ?? null;
  }

  #tableOf(publication: Publication): ServiceTable | null {
    if (publication.table === undefined) {
      const table = assembleServiceTable(publication.records);
      publication.table = table && restrictToOverlay(table, this.#deps.range);
    }
    return publication.table;
  }

  #save(): void {
    const { store } = this.#deps;
    const chosen = this.#chosen;
    const clusterServices = chosen && {
      ranges: chosen.table.ranges,
      domain: chosen.table.domain,
      nameServers: chosen.table.nameServers,
      publisher: formatPeerName(chosen.publisher),
    };
    if (!isDeepStrictEqual(clusterServices, store.state.clusterServices))
      store.update({ clusterServices });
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
