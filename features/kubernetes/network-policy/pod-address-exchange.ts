/**
 * Publishes the addresses of this node's pods in the mesh's signed records, and applies the other
 * nodes' records to the cluster state. It also determines which address ranges can hold pods.
 */
import { equalBytes } from '../../../lib/core/bytes.js';
import type { Env } from '../../../lib/core/env.js';
import type { Cidr, Ip } from '../../../lib/core/ip.js';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.js';
import { formatIpv4, type Ipv4 } from '../../../lib/core/numeric-ipv4.js';
import type { PeerName } from '../../../lib/core/peer-name.js';
import {
  HOST_RECORD_TYPE,
  MAX_RECORD_CONTENT_BYTES,
  type RecordPubSub,
} from '../../../mesh/records/signed-record.js';
import { POD_ADDRESSES_UNPUBLISHED } from '../problems.js';
import { AddressReuseTracker, ownersOf } from './address-reuse-tracker.js';
import { isSubjectToPolicies, namespacedName } from './compiler/cluster-objects.js';
import type { ClusterState } from './compiler/cluster-state.js';
import type { PortOwnership } from './compiler/remote-pod-ports.js';
import {
  decodePodPortsRecord,
  encodePodPortsRecord,
  type PodPortsRecord,
} from './pod-ports-record.js';

/** The IPAM range, and its division among the peers. */
export interface AllocationRanges {
  readonly universe: Cidr;
  /** Returns the ranges in ascending order, or an empty list before the first division. */
  list(): readonly { readonly token: number; readonly size: number; readonly peer: PeerName }[];
}

export interface PodAddressMesh {
  readonly localPeer: PeerName;
  readonly records: Pick<RecordPubSub, 'subscribe' | 'publish'>;
  /** Returns a peer's entry, or undefined if the peer is unreachable. */
  findPeer(name: PeerName): { readonly uid: bigint; readonly nickname: string } | undefined;
  /** Null if IPAM is disabled. */
  readonly ranges: AllocationRanges | null;
}

export interface PodAddressExchangeDeps {
  readonly nodeName: string;
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
  readonly mesh: PodAddressMesh;
  readonly cluster: ClusterState;
  readonly env: Env;
  /** Called when the cluster state has changed. */
  readonly onChange: () => void;
  /** Called with addresses that have passed to a new pod on another node. */
  readonly onRemoteReuse: (addresses: ReadonlySet<Ip>) => void;
}

const WITHDRAWN = new Uint8Array(0);

export class PodAddressExchange {
  readonly #deps: PodAddressExchangeDeps;
  readonly #reuse = new AddressReuseTracker();
  /** The latest record from each peer. */
  readonly #received = new Map<PeerName, PodPortsRecord>();
  /** The subset of `#received` that is in the cluster state. */
  readonly #applied = new Map<PeerName, PodPortsRecord>();
  #localPorts: readonly PortOwnership[] = [];
  #published: Uint8Array = WITHDRAWN;
  /** The nodes' revision at the last call of `handleClusterChange`. */
  #nodesRevision = -1;

  constructor(deps: PodAddressExchangeDeps) {
    this.#deps = deps;
    deps.env.health.watch(() => {
      const count = this.#localPorts.length;
      if (count === 0 || this.#published !== WITHDRAWN) return null;
      return POD_ADDRESSES_UNPUBLISHED.create(
        'policies',
        `this node has too many pods (${count}) to publish their addresses, so policies on other nodes recognise a new pod only once its status shows its address`,
      );
    });
  }

  start(): void {
    this.#updatePodRanges();
    this.#deps.mesh.records.subscribe(HOST_RECORD_TYPE.podPorts, {
      decode: decodePodPortsRecord,
      onRecords: (peer, [record]) => {
        if (record === undefined) this.#received.delete(peer);
        else this.#received.set(peer, record);
        this.#apply(peer);
      },
    });
  }

  /** Follows changes of the topology and of the IPAM ranges. Call this every second. */
  check(): void {
    for (const peer of this.#received.keys()) this.#apply(peer);
    this.#updatePodRanges();
  }

  /** Updates the pod ranges if the nodes have changed. */
  handleClusterChange(): void {
    const { cluster } = this.#deps;
    if (cluster.nodesRevision !== this.#nodesRevision) this.#updatePodRanges();
    this.#nodesRevision = cluster.nodesRevision;
  }

  /** Publishes this node's pod ports. `ports` is null if the router does not track them. */
  publish(ports: readonly PortOwnership[] | null): void {
    const { nodeName, mesh, env } = this.#deps;
    this.#reuse.update(this.#localPorts, ports ?? [], env.clock.nowMs());
    this.#releaseFromFormerPods(ports ?? []);
    this.#localPorts = ports ?? [];
    const uid = mesh.findPeer(mesh.localPeer)?.uid ?? 0n;
    const encoded = ports === null ? WITHDRAWN : encodePodPortsRecord({ uid, nodeName, ports });
    const content = encoded.length > MAX_RECORD_CONTENT_BYTES ? WITHDRAWN : encoded;
    if (equalBytes(content, this.#published)) return;
    this.#published = content;
    mesh.records.publish(HOST_RECORD_TYPE.podPorts, 0, content);
  }

  /** Reports whether a local port must stay blocked, because another pod just had its address. */
  isHeldDown(port: PortOwnership): boolean {
    return this.#reuse.isHeldDown(port, this.#deps.env.clock.nowMs());
  }

  /**
   * Starts the hold-down for each new address that the cluster state still shows with another pod.
   * This covers the releases that this process did not see, such as those before a reboot.
   */
  #releaseFromFormerPods(ports: readonly PortOwnership[]): void {
    const { cluster, env } = this.#deps;
    const before = ownersOf(this.#localPorts);
    const added = new Map([...ownersOf(ports)].filter(([address]) => !before.has(address)));
    if (added.size === 0) return;
    for (const pod of cluster.pods.values()) {
      for (const address of isSubjectToPolicies(pod) ? pod.addresses : []) {
        const owner = added.get(address) ?? '';
        if (owner === '' || owner === pod.runtimeUid || owner === namespacedName(pod)) continue;
        this.#reuse.release(address, pod.runtimeUid, env.clock.nowMs());
      }
    }
  }

  #apply(peer: PeerName): void {
    const { mesh, cluster, env, onChange, onRemoteReuse } = this.#deps;
    const received = this.#received.get(peer);
    // A record from the peer's previous run is ignored. Weave Net 2 would never replace it.
    const isValid =
      received?.uid === mesh.findPeer(peer)?.uid && received?.nodeName !== this.#deps.nodeName;
    const record = isValid ? received : undefined;
    const previous = this.#applied.get(peer);
    if (record === previous) return;
    if (record === undefined) this.#applied.delete(peer);
    else this.#applied.set(peer, record);
    for (const name of new Set([previous?.nodeName, record?.nodeName])) {
      if (name === undefined) continue;
      // Two peers have the same node name while one machine replaces another.
      const all = [...this.#applied.values()].filter(({ nodeName }) => nodeName === name);
      cluster.setRemotePorts(name, all.length === 0 ? null : all.flatMap(({ ports }) => ports));
    }
    onChange();
    const nowMs = env.clock.nowMs();
    const reused = this.#reuse.update(previous?.ports ?? [], record?.ports ?? [], nowMs);
    if (reused.size > 0) onRemoteReuse(reused);
  }

  #updatePodRanges(): void {
    const { mesh, cluster, ipv6Mapping, onChange } = this.#deps;
    if (mesh.ranges === null) return;
    const ranges = mesh.ranges.list();
    const podRanges: { start: number; end: number }[] = [];
    for (const { token, size, peer } of ranges) {
      if (this.#isOutsideCluster(peer)) continue;
      const last = podRanges.at(-1);
      if (last?.end === token) last.end += size;
      else podRanges.push({ start: token, end: token + size });
    }
    const cidrs = ranges.length === 0 ? [mesh.ranges.universe] : podRanges.flatMap(splitIntoCidrs);
    if (cluster.setPodRanges(ipv6Mapping.withDerived(cidrs))) onChange();
  }

  /** Reports whether a peer is known not to be a node. A node's nickname is its node name. */
  #isOutsideCluster(peer: PeerName): boolean {
    const { mesh, cluster } = this.#deps;
    if (peer === mesh.localPeer || this.#received.has(peer)) return false;
    const nickname = mesh.findPeer(peer)?.nickname;
    return nickname !== undefined && !cluster.nodes.has(`/${nickname}`);
  }
}

/** Returns the fewest CIDRs that cover the IPv4 addresses from `start` up to, but excluding, `end`. */
function splitIntoCidrs({ start, end }: { start: number; end: number }): Cidr[] {
  const cidrs: Cidr[] = [];
  for (let address = start; address < end; ) {
    let bits = 32;
    while (address % 2 ** bits !== 0 || address + 2 ** bits > end) bits -= 1;
    cidrs.push({ address: formatIpv4(address as Ipv4), prefixLength: 32 - bits });
    address += 2 ** bits;
  }
  return cidrs;
}
