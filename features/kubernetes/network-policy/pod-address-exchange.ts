/**
 * Publishes the addresses of this node's pods in the mesh's signed records, and applies the other
 * nodes' records to the cluster state. It also determines which address ranges can hold pods.
 */

import { LRUCache } from 'lru-cache';
import {
  ByteReader,
  ByteWriter,
  decodeUtf8,
  encodeUtf8,
  equalBytes,
} from '../../../lib/core/bytes.ts';
import { DecodeError } from '../../../lib/core/errors.ts';
import { announce, dependOn } from '../../../lib/core/facts.ts';
import { hasPassed } from '../../../lib/core/io/deadlines.ts';
import { type Cidr, type Ip, ipBytes, ipFromBytes } from '../../../lib/core/ip.ts';
import { formatIpv4, type Ipv4 } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { HOST_RECORD_TYPE, MAX_RECORD_CONTENT_BYTES } from '../../../mesh/records/signed-record.ts';
import type { FeatureContext } from '../../../workloads/context.ts';
import { POD_ADDRESSES_UNPUBLISHED } from '../problems.ts';
import { isSubjectToPolicies, namespacedName } from './compiler/cluster-objects.ts';
import type { ClusterState, PortOwnership } from './compiler/cluster-state.ts';

const WITHDRAWN = new Uint8Array(0);
/**
 * How long a released address stays unusable for another pod, so that every node has removed it
 * from the former pod's sets. IPAM avoids such an address unless it is requested or the last one.
 */
const HOLD_DOWN_MS = 5000;
/** How long a former owner's idle conntrack entries can last (`nf_conntrack_generic_timeout`). */
const MEMORY_MS = 600_000;
const MAX_RELEASED_ADDRESSES = 16_384;
/** Matches every valid node name, `NAMESPACE/NAME`, and result of `formatPodId`. */
const NAME = /^[\w.:/-]{0,400}$/;

interface PodAddressExchangeDeps {
  readonly nodeName: string;
  readonly cluster: ClusterState;
  /** Called with addresses that have passed to a new pod on another node. */
  readonly onRemoteReuse: (addresses: ReadonlySet<Ip>) => void;
}

export class PodAddressExchange {
  readonly #context: FeatureContext;
  readonly #deps: PodAddressExchangeDeps;
  readonly #reuse = new AddressReuseTracker();
  /** The latest record from each peer. */
  readonly #received = new Map<PeerName, PodPortsRecord>();
  /** The subset of `#received` that is in the cluster state. */
  readonly #applied = new Map<PeerName, PodPortsRecord>();
  #localPorts: readonly PortOwnership[] = [];
  #published: Uint8Array = WITHDRAWN;

  constructor(context: FeatureContext, deps: PodAddressExchangeDeps) {
    this.#context = context;
    this.#deps = deps;
    context.env.health.watch(() => {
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
    this.#context.mesh.records.subscribe(HOST_RECORD_TYPE.podPorts, {
      decode: decodePodPortsRecord,
      onRecords: (peer, [record]) => {
        if (record === undefined || !this.#received.has(peer)) announce(this.#received);
        if (record === undefined) this.#received.delete(peer);
        else this.#received.set(peer, record);
        this.#apply(peer);
      },
    });
  }

  /** Brings the cluster state up to date with the peers, the nodes and the IPAM ranges (facts). */
  check(): void {
    dependOn(this.#received);
    for (const peer of this.#received.keys()) this.#apply(peer);
    this.#updatePodRanges();
  }

  /** Publishes this node's pod ports. `ports` is null if the router does not track them. */
  publish(ports: readonly PortOwnership[] | null): void {
    const { mesh, localPeer, env } = this.#context;
    const { nodeName } = this.#deps;
    this.#reuse.update(this.#localPorts, ports ?? [], env.clock.nowMs());
    this.#releaseFromFormerPods(ports ?? []);
    this.#localPorts = ports ?? [];
    const uid = mesh.findPeer(localPeer)?.uid ?? 0n;
    const encoded = ports === null ? WITHDRAWN : encodePodPortsRecord({ uid, nodeName, ports });
    const content = encoded.length > MAX_RECORD_CONTENT_BYTES ? WITHDRAWN : encoded;
    if (equalBytes(content, this.#published)) return;
    this.#published = content;
    mesh.records.publish(HOST_RECORD_TYPE.podPorts, 0, content);
  }

  /** A fact: whether a local port must stay blocked, because another pod just had its address. */
  isHeldDown({ pod, addresses }: PortOwnership): boolean {
    const { clock } = this.#context.env;
    return addresses.some(
      (address) => !hasPassed(clock, this.#reuse.releasedAtMs(address, pod) + HOLD_DOWN_MS),
    );
  }

  /**
   * Starts the hold-down for each new address that the cluster state still shows with another pod.
   * This covers the releases that this process did not see, such as those before a reboot.
   */
  #releaseFromFormerPods(ports: readonly PortOwnership[]): void {
    const { env } = this.#context;
    const before = ownersOf(this.#localPorts);
    const added = new Map([...ownersOf(ports)].filter(([address]) => !before.has(address)));
    if (added.size === 0) return;
    for (const pod of this.#deps.cluster.pods.values()) {
      for (const address of isSubjectToPolicies(pod) ? pod.addresses : []) {
        const owner = added.get(address) ?? '';
        if (owner === '' || owner === pod.runtimeUid || owner === namespacedName(pod)) continue;
        this.#reuse.release(address, pod.runtimeUid, env.clock.nowMs());
      }
    }
  }

  #apply(peer: PeerName): void {
    const { mesh, env } = this.#context;
    const { cluster, onRemoteReuse } = this.#deps;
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
    const nowMs = env.clock.nowMs();
    const reused = this.#reuse.update(previous?.ports ?? [], record?.ports ?? [], nowMs);
    if (reused.size > 0) onRemoteReuse(reused);
  }

  #updatePodRanges(): void {
    const { ipam, hostDeps } = this.#context;
    const { cluster } = this.#deps;
    if (ipam === null) return;
    // The ranges are in ascending order. There are none before the initial split.
    const ranges = ipam.client.status().entries;
    const podRanges: { start: number; end: number }[] = [];
    for (const { token, size, peer } of ranges) {
      if (this.#isOutsideCluster(peer)) continue;
      const last = podRanges.at(-1);
      if (last?.end === token) last.end += size;
      else podRanges.push({ start: token, end: token + size });
    }
    const cidrs = ranges.length === 0 ? [ipam.universe] : podRanges.flatMap(splitIntoCidrs);
    cluster.setPodRanges(hostDeps.ipv6Mapping.withDerived(cidrs));
  }

  /** Reports whether a peer is known not to be a node. A node's nickname is its node name. */
  #isOutsideCluster(peer: PeerName): boolean {
    const { mesh, localPeer } = this.#context;
    if (peer === localPeer || this.#received.has(peer)) return false;
    const nickname = mesh.findPeer(peer)?.nickname;
    return nickname !== undefined && !this.#deps.cluster.nodes.has(`/${nickname}`);
  }
}

/** Returns the fewest CIDRs that cover the addresses from `start` up to, but excluding, `end`. */
function splitIntoCidrs({ start, end }: { start: number; end: number }): Cidr[] {
  const cidrs: Cidr[] = [];
  for (let address = start; address < end;) {
    let bits = 32;
    while (address % 2 ** bits !== 0 || address + 2 ** bits > end) bits -= 1;
    cidrs.push({ address: formatIpv4(address as Ipv4), prefixLength: 32 - bits });
    address += 2 ** bits;
  }
  return cidrs;
}

/** Returns the pod that owns each address. */
const ownersOf = (ports: readonly PortOwnership[]): ReadonlyMap<Ip, string> =>
  new Map(ports.flatMap(({ pod, addresses }) => addresses.map((address) => [address, pod])));

/** Detects when an address passes from one pod to another, on any node. */
class AddressReuseTracker {
  readonly #released = new LRUCache<Ip, { readonly pod: string; readonly atMs: number }>({
    max: MAX_RELEASED_ADDRESSES,
  });

  /** Records a change of one node's ports, and returns the addresses that have changed owner. */
  update(
    before: readonly PortOwnership[],
    after: readonly PortOwnership[],
    nowMs: number,
  ): ReadonlySet<Ip> {
    const oldOwners = ownersOf(before);
    const newOwners = ownersOf(after);
    for (const [address, pod] of oldOwners) {
      if (newOwners.get(address) !== pod) this.release(address, pod, nowMs);
    }
    const reused = [...newOwners].filter(
      ([address, pod]) =>
        oldOwners.get(address) !== pod && nowMs < this.releasedAtMs(address, pod) + MEMORY_MS,
    );
    return new Set(reused.map(([address]) => address));
  }

  release(address: Ip, pod: string, nowMs: number): void {
    this.#released.set(address, { pod, atMs: nowMs });
    announce(this, address);
  }

  /** Returns when a pod other than `pod` last released the address, or -Infinity. */
  releasedAtMs(address: Ip, pod: string): number {
    dependOn(this, address);
    const released = this.#released.get(address);
    return released === undefined || released.pod === pod ? -Infinity : released.atMs;
  }
}

/**
 * The record in which a node publishes the addresses of its pods. The record has these
 * fields, with sizes in bytes:
 *
 *   router UID 8 ‖ node name ‖ for each port: pod ‖ count 1 ‖ for each address: length 1 ‖ address
 *
 * The node name and the pod (`PodPort.pod`) are ASCII strings with a 2-byte length.
 */
interface PodPortsRecord {
  /** The publishing router's UID in the topology, which changes whenever the router restarts. */
  readonly uid: bigint;
  readonly nodeName: string;
  readonly ports: readonly PortOwnership[];
}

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
