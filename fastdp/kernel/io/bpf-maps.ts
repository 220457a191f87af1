/**
 * Typed access to the eBPF maps of the kernel fast path. See ../bpf-map-layout.ts for their
 * layouts.
 */
import { type Ip, ipBytes, ipFromBytes, isIpv6 } from '../../../lib/core/ip.ts';
import {
  ALLOWED_SENDERS_MAP_LAYOUT,
  ANY_VNI,
  BPF_TUNNEL_KEY_LAYOUT,
  getSourcePeerIdFromVni,
  HEARTBEATS_MAP_LAYOUT,
  KERNEL_DROP_REASONS,
  type KernelDropReason,
  ROUTES_MAP_LAYOUT,
  SENDER_CACHE_MAP_LAYOUT,
  SHORT_PEER_ID_COUNT,
  TRAFFIC_MAP_LAYOUT,
  TunnelFlag,
} from '../bpf-map-layout.ts';
import type {
  FastPathMapOperations,
  FrameCounts,
  RecordedHeartbeats,
  VxlanPeerRoute,
  VxlanSender,
} from '../vxlan-tunnel-manager.ts';
import type { FastPathBpfMaps } from './vxlan-device.ts';

const TTL = 64;
const IPV6_BYTES = 16;

/**
 * Reads and writes the eBPF maps. Methods throw `SysError` on failure, for example if a map is
 * full.
 */
export class BpfMaps implements FastPathMapOperations {
  readonly #maps: FastPathBpfMaps;

  constructor(maps: FastPathBpfMaps) {
    this.#maps = maps;
  }

  setRoute(shortId: number, route: VxlanPeerRoute): void {
    const { remoteIp, localIp, vni, maxFrameBytes, needsMssClamping = false } = route;
    const value = new Uint8Array(ROUTES_MAP_LAYOUT.valueBytes);
    const view = viewOf(value);
    const family = isIpv6(remoteIp) ? TunnelFlag.ipv6 : TunnelFlag.noChecksum;
    view.setUint32(ROUTES_MAP_LAYOUT.key + BPF_TUNNEL_KEY_LAYOUT.vni, vni, true);
    value.set(tunnelAddress(remoteIp), ROUTES_MAP_LAYOUT.key + BPF_TUNNEL_KEY_LAYOUT.remote);
    view.setUint8(ROUTES_MAP_LAYOUT.key + BPF_TUNNEL_KEY_LAYOUT.ttl, TTL);
    value.set(tunnelAddress(localIp), ROUTES_MAP_LAYOUT.key + BPF_TUNNEL_KEY_LAYOUT.local);
    view.setUint32(ROUTES_MAP_LAYOUT.flags, family | TunnelFlag.dontFragment, true);
    view.setUint32(ROUTES_MAP_LAYOUT.maxFrame, maxFrameBytes, true);
    view.setUint32(ROUTES_MAP_LAYOUT.clamps, needsMssClamping ? 1 : 0, true);
    this.#maps.routes.set(encodeU32(shortId), value);
  }

  /**
   * Deletes the VXLAN route to a peer. The eBPF program then passes frames for that peer to user
   * space.
   */
  deleteRoute(shortId: number): void {
    this.#maps.routes.set(encodeU32(shortId), new Uint8Array(ROUTES_MAP_LAYOUT.valueBytes));
  }

  route(shortId: number): VxlanPeerRoute | null {
    const value = this.#maps.routes.get(encodeU32(shortId));
    return value === null ? null : decodeRoute(value);
  }

  /**
   * Returns all VXLAN routes, keyed by the peer's short ID. This is used at startup to take over
   * the routes of the previous router process.
   */
  routes(): Map<number, VxlanPeerRoute> {
    const found = new Map<number, VxlanPeerRoute>();
    const values = this.#maps.routes.values();
    for (let shortId = 0; shortId < SHORT_PEER_ID_COUNT; shortId++) {
      const at = shortId * ROUTES_MAP_LAYOUT.valueBytes;
      const route = decodeRoute(values.subarray(at, at + ROUTES_MAP_LAYOUT.valueBytes));
      if (route !== null) found.set(shortId, route);
    }
    return found;
  }

  /**
   * Makes the eBPF program accept VXLAN frames with the given source IP address and VNI. `shortId`
   * is the sender's short peer ID. It must match the source ID encoded in the VNI, unless the VNI
   * is ANY_VNI.
   */
  allowSender(pair: VxlanSender, shortId: number): void {
    const key = pairKey(pair);
    this.#maps.pairs.set(key, encodeU32(shortId));
    if (pair.vni !== ANY_VNI) this.#maps.senders.set(encodeU32(shortId), key);
  }

  removeSender(pair: VxlanSender): void {
    const key = pairKey(pair);
    const index = encodeU32(getSourcePeerIdFromVni(pair.vni));
    const last = this.#maps.senders.get(index);
    if (last !== null && Buffer.compare(last, key) === 0) {
      this.#maps.senders.set(index, new Uint8Array(SENDER_CACHE_MAP_LAYOUT.valueBytes));
    }
    this.#maps.pairs.delete(key);
  }

  /** Returns all allowed senders. */
  allowedSenders(): VxlanSender[] {
    return this.#maps.pairs.keys().map((key) => {
      const vni = viewOf(key).getUint32(ALLOWED_SENDERS_MAP_LAYOUT.vni, true);
      return { remoteIp: ipFromBytes(key.subarray(0, ALLOWED_SENDERS_MAP_LAYOUT.vni)), vni };
    });
  }

  expectHeartbeats(uid: bigint): void {
    this.#maps.heartbeats.set(uidKey(uid), new Uint8Array(HEARTBEATS_MAP_LAYOUT.valueBytes));
  }

  ignoreHeartbeats(uid: bigint): void {
    this.#maps.heartbeats.delete(uidKey(uid));
  }

  /** Deletes all heartbeat entries, including those left by the previous router. */
  forgetHeartbeats(): void {
    for (const key of this.#maps.heartbeats.keys()) this.#maps.heartbeats.delete(key);
  }

  heartbeats(uid: bigint): RecordedHeartbeats | null {
    const value = this.#maps.heartbeats.get(uidKey(uid));
    const view = viewOf(value);
    if (value === null || view === null) return null;
    return {
      count: Number(view.getBigUint64(0, true)),
      remoteIp: ipFromBytes(
        value.subarray(HEARTBEATS_MAP_LAYOUT.remote, HEARTBEATS_MAP_LAYOUT.rest),
      ),
      lengthAndVersion: value.subarray(HEARTBEATS_MAP_LAYOUT.rest),
    };
  }

  traffic(shortId: number): FrameCounts {
    const view = viewOf(this.#maps.traffic.get(encodeU32(shortId)));
    const at = (offset: number): number => Number(view?.getBigUint64(offset, true) ?? 0n);
    return {
      framesSent: at(TRAFFIC_MAP_LAYOUT.sent),
      bytesSent: at(TRAFFIC_MAP_LAYOUT.sent + 8),
      framesReceived: at(TRAFFIC_MAP_LAYOUT.received),
      bytesReceived: at(TRAFFIC_MAP_LAYOUT.received + 8),
    };
  }

  resetTraffic(shortId: number): void {
    this.#maps.traffic.set(encodeU32(shortId), new Uint8Array(TRAFFIC_MAP_LAYOUT.valueBytes));
  }

  dropCounts(): Record<KernelDropReason, number> {
    const counts = KERNEL_DROP_REASONS.map((reason, index) => {
      const view = viewOf(this.#maps.refused.get(encodeU32(index)));
      return [reason, Number(view?.getBigUint64(0, true) ?? 0n)];
    });
    return Object.fromEntries(counts) as Record<KernelDropReason, number>;
  }
}

function decodeRoute(value: Uint8Array): VxlanPeerRoute | null {
  const view = viewOf(value);
  const flags = view.getUint32(ROUTES_MAP_LAYOUT.flags, true);
  if (flags === 0) return null;
  const addressAt = (offset: number): Ip => {
    const bytes = value.slice(offset, offset + IPV6_BYTES);
    return ipFromBytes((flags & TunnelFlag.ipv6) === 0 ? bytes.subarray(0, 4).reverse() : bytes);
  };
  return {
    remoteIp: addressAt(ROUTES_MAP_LAYOUT.key + BPF_TUNNEL_KEY_LAYOUT.remote),
    localIp: addressAt(ROUTES_MAP_LAYOUT.key + BPF_TUNNEL_KEY_LAYOUT.local),
    vni: view.getUint32(ROUTES_MAP_LAYOUT.key + BPF_TUNNEL_KEY_LAYOUT.vni, true),
    maxFrameBytes: view.getUint32(ROUTES_MAP_LAYOUT.maxFrame, true),
  };
}

/** Encodes an address for `bpf_tunnel_key`, which stores IPv4 addresses in host byte order. */
const tunnelAddress = (ip: Ip): Uint8Array => (isIpv6(ip) ? ipBytes(ip) : ipBytes(ip).reverse());

function pairKey({ remoteIp, vni }: VxlanSender): Uint8Array {
  const key = new Uint8Array(ALLOWED_SENDERS_MAP_LAYOUT.keyBytes);
  const bytes = ipBytes(remoteIp);
  key.set(bytes, IPV6_BYTES - bytes.length);
  if (!isIpv6(remoteIp)) key.fill(0xff, 10, 12);
  viewOf(key).setUint32(ALLOWED_SENDERS_MAP_LAYOUT.vni, vni, true);
  viewOf(key).setUint32(ALLOWED_SENDERS_MAP_LAYOUT.mark, 1, true);
  return key;
}

function viewOf(bytes: Uint8Array): DataView;
function viewOf(bytes: Uint8Array | null): DataView | null;
function viewOf(bytes: Uint8Array | null): DataView | null {
  return bytes === null ? null : new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

/** Encodes a connection UID in big-endian order, as it appears in a heartbeat frame. */
function uidKey(uid: bigint): Uint8Array {
  const key = new Uint8Array(HEARTBEATS_MAP_LAYOUT.keyBytes);
  new DataView(key.buffer).setBigUint64(0, uid);
  return key;
}

/** Encodes a map key or value in host byte order. */
const encodeU32 = (value: number): Uint8Array => new Uint8Array(Uint32Array.of(value).buffer);
