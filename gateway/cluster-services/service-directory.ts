/**
 * Chooses which table of Kubernetes Services this host uses, when several cluster nodes publish
 * one. The table controls where this host's connections and DNS queries are sent. In a network with
 * a password, tables are therefore accepted only from admin hosts.
 */
import { isDeepStrictEqual } from 'node:util';
import { canonicalizeDomainName } from '../../core/domain-name.js';
import { type Cidr, cidrContains, type Ip } from '../../core/ip.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../../mesh/records/signed-record.js';
import {
  assembleServiceTable,
  decodeServiceRecord,
  type SavedServices,
  type ServicePort,
  type ServiceRecord,
  type ServiceTable,
} from './service-record.js';

/**
 * How long a table stays in use after its publisher's demotion. A password rotation demotes the
 * cluster's nodes until they have read the new password, which must not interrupt Services.
 */
const DEMOTION_GRACE_MS = 60_000;

export interface ServiceDirectoryDeps {
  readonly records: Pick<RecordPubSub, 'subscribe'>;
  readonly store: Pick<StoredState<{ clusterServices: SavedServices | null }>, 'state' | 'update'>;
  /** The IPAM range. Endpoints and DNS servers outside it are ignored. */
  readonly allocationRange: Cidr;
  readonly isTrusted: (peer: PeerName) => boolean;
  readonly nowMs: () => number;
  readonly canReach: (peer: PeerName) => boolean;
  readonly hasLeft: (peer: PeerName) => boolean;
}

/** The DNS domains that the cluster serves, in canonical form, and the servers to query. */
export interface ClusterDns {
  readonly domains: readonly string[];
  readonly servers: readonly Ip[];
}

export interface SelectedServices extends Omit<ServiceTable, 'ports'> {
  /** The Kubernetes Service ports, or null if none have been received since the router started. */
  readonly ports: readonly ServicePort[] | null;
}

interface ServicePublication {
  readonly records: readonly ServiceRecord[];
  /**
   * The Service table assembled from `records`, or null if some records have not arrived yet. The
   * table is built lazily, so that an untrusted host cannot force this router to rebuild a large
   * table by updating one small record.
   */
  table?: ServiceTable | null;
}

export class ServiceDirectory {
  readonly #deps: ServiceDirectoryDeps;
  readonly #publications = new Map<PeerName, ServicePublication>();
  #selectedPublication: { readonly publisher: PeerName; readonly table: SelectedServices } | null =
    null;
  /** When the chosen table's publisher was found to be demoted, or null while it is an admin. */
  #demotedAtMs: number | null = null;

  /** Subscribes to the Service records that cluster nodes publish. */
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
    // Ignore the saved Service settings if the node that published them is no longer trusted, for
    // example because this host has joined a different network.
    if (!deps.isTrusted(publisher)) return;
    this.#selectedPublication = { publisher, table: { ...summary, isStale: true, ports: null } };
  }

  /**
   * Returns the Kubernetes Service table to use, or null if there is none.
   *
   * If none of the nodes that publish a table is reachable, the last table stays in use, because
   * the pods that it lists are probably still running. The table's Service ranges and DNS settings
   * are also saved to disk. Otherwise, after a restart, traffic and DNS queries for the cluster
   * would leak to the default gateway and the host's resolvers.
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
    if (best !== undefined) this.#selectedPublication = best;
    else if (this.#selectedPublication !== null && hasLeft(this.#selectedPublication.publisher))
      this.#selectedPublication = null;
    this.#expireIfDemoted();
    this.#save();
    return this.#selectedPublication?.table ?? null;
  }

  #expireIfDemoted(): void {
    const { isTrusted, nowMs } = this.#deps;
    if (this.#selectedPublication === null || isTrusted(this.#selectedPublication.publisher)) {
      this.#demotedAtMs = null;
      return;
    }
    this.#demotedAtMs ??= nowMs();
    if (nowMs() - this.#demotedAtMs >= DEMOTION_GRACE_MS) this.#selectedPublication = null;
  }

  #tableOf(publication: ServicePublication): ServiceTable | null {
    if (publication.table === undefined) {
      const table = assembleServiceTable(publication.records);
      publication.table = table && restrictToOverlay(table, this.#deps.allocationRange);
    }
    return publication.table;
  }

  #save(): void {
    const { store } = this.#deps;
    const chosen = this.#selectedPublication;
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
   * Returns the cluster's DNS domains and servers, or null if no Service table is selected. Only
   * the `svc` and `pod` subdomains are returned, because other names under the cluster's domain may
   * be served by DNS servers outside the cluster.
   */
  get clusterDns(): ClusterDns | null {
    if (this.#selectedPublication === null) return null;
    const { domain, nameServers } = this.#selectedPublication.table;
    const domains = ['svc', 'pod'].map((label) => canonicalizeDomainName(`${label}.${domain}`));
    return { domains, servers: nameServers };
  }
}

/**
 * Returns a copy of the Service table without the endpoints and DNS servers that are outside the
 * overlay's address range. A cluster user can write any address into an EndpointSlice, and could
 * otherwise redirect this host's traffic to machines on this host's LAN.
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
