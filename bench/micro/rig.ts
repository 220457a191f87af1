/**
 * A fixture for the microbenchmarks. It creates the data plane components for a connection to one
 * neighbour, with a fake UDP socket and TAP device that discard all output.
 */

import { ActivePeerTracker } from '../../fastdp/active-peer-tracker.ts';
import { AddressGuard } from '../../fastdp/address-guard.ts';
import { DataPlaneCounters } from '../../fastdp/counters.ts';
import { ForwardingLoopDetector } from '../../fastdp/forwarding-loop-detector.ts';
import { ForwardingTable } from '../../fastdp/forwarding-table.ts';
import { WorkerGate } from '../../fastdp/gate/worker-gate.ts';
import { Link } from '../../fastdp/link/link.ts';
import { MacTable } from '../../fastdp/mac-table.ts';
import { ArpUnicastConverter } from '../../fastdp/outbound/arp-unicast-converter.ts';
import { OutboundDatagramBuilder } from '../../fastdp/outbound/datagram-builder.ts';
import { EndToEndFrameSealer } from '../../fastdp/outbound/end-to-end-frame-sealer.ts';
import { FrameForwarder } from '../../fastdp/outbound/frame-forwarder.ts';
import { MulticastLinkSelector } from '../../fastdp/outbound/multicast-link-selector.ts';
import { writeU16, writeU48 } from '../../fastdp/packet/datagram-layout.ts';
import { RelayedPeerKeyStore } from '../../fastdp/relayed-peer-key-store.ts';
import type { Secretbox } from '../../lib/core/crypto/datagram-ciphers.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { loadAesGcmBackend } from '../../lib/sys/crypto/load-aead.ts';
import { loadSecretbox } from '../../lib/sys/crypto/secretbox.ts';
import type {
  DataCipher,
  TransportConnectionParams,
} from '../../mesh/transport/overlay-transport.ts';
import { makeGuardTable } from '../guard-table.ts';
import { DiscardingDatagramPort, DiscardingTapPort } from './ports.ts';

export const BENCH_LOCAL_PEER = 0x8200_0000_0001 as PeerName;
export const BENCH_REMOTE_PEER = 0x8200_0000_0002 as PeerName;
export const LOCAL_MAC = 0x0200_0000_0001;
const REMOTE_MAC = 0x0200_0000_0002;
/** The size of a full Ethernet frame at the default workload MTU. */
export const FRAME_BYTES = 1376 + 14;
const UNDERLAY_MTU = 1500;
const UID = 0x0123_4567_89ab_cdefn;
const KEY = new Uint8Array(32).fill(9);
const ACK = 1;
const MTU_VERIFIED = 3;

/**
 * With GUARDED_RANGES=N in the environment, both peers are workers, and N IPv4 ranges are guarded
 * together with as many IPv6 ranges. The frames' addresses are in one of them.
 */
export const GUARD_TABLE = makeGuardTable(Number(process.env['GUARDED_RANGES'] ?? 0), [
  BENCH_LOCAL_PEER,
  BENCH_REMOTE_PEER,
]);

export const BENCH_CIPHERS: readonly DataCipher[] = ['aes-256-gcm', 'nacl', 'none'];
export const secretbox: Secretbox = await loadSecretbox();
export const aead = loadAesGcmBackend();

/**
 * Returns the connection parameters for one end of the benchmark's connection. If `outbound` is
 * true, the parameters are for the initiator (BENCH_LOCAL_PEER), and otherwise for the responder.
 */
export function makeBenchConnectionParams(
  cipher: DataCipher,
  outbound: boolean,
): TransportConnectionParams {
  return {
    connId: 1,
    localPeer: outbound ? BENCH_LOCAL_PEER : BENCH_REMOTE_PEER,
    remotePeer: outbound ? BENCH_REMOTE_PEER : BENCH_LOCAL_PEER,
    connectionUid: UID,
    outbound,
    localIp: outbound ? '192.0.2.1' : '192.0.2.2',
    remoteIp: outbound ? '192.0.2.2' : '192.0.2.1',
    remotePort: 6783,
    cipher,
    sessionKey: cipher === 'none' ? null : KEY,
  };
}

export interface DataPathFixture {
  readonly link: Link;
  readonly counters: DataPlaneCounters;
  readonly datagramPort: DiscardingDatagramPort;
  readonly tap: DiscardingTapPort;
  readonly datagramBuilder: OutboundDatagramBuilder;
  readonly routes: ForwardingTable;
  readonly guard: AddressGuard;
  readonly gate: WorkerGate;
  readonly macs: MacTable;
  readonly forwarder: FrameForwarder;
  readonly activePeers: ActivePeerTracker;
  readonly arpConverter: ArpUnicastConverter;
  readonly multicastSelector: MulticastLinkSelector;
  readonly loopDetector: ForwardingLoopDetector;
  readonly pairKeys: RelayedPeerKeyStore;
}

/** Creates one end of an established link whose path MTU is already known. */
export function makeDataPathFixture(cipher: DataCipher, outbound = true): DataPathFixture {
  const counters = new DataPlaneCounters();
  const datagramPort = new DiscardingDatagramPort();
  const peering = makeBenchConnectionParams(cipher, outbound);
  const { localPeer, remotePeer } = peering;
  const link = new Link(peering, { traffic: counters.trafficOf(remotePeer), aesGcm: aead });
  link.confirm(0);
  settleMtu(link);
  const datagramBuilder = new OutboundDatagramBuilder(
    { localPeer },
    { datagramPort, secretbox, counters },
  );
  const routes = new ForwardingTable(localPeer);
  routes.addLink(link);
  routes.setTables({
    peers: new Set([BENCH_LOCAL_PEER, BENCH_REMOTE_PEER]),
    unicast: new Map([[remotePeer, remotePeer]]),
    broadcast: new Map([[localPeer, [remotePeer]]]),
  });
  const macs = new MacTable({ localPeer });
  macs.learnLocal(LOCAL_MAC, 0);
  macs.learnRemote(REMOTE_MAC, remotePeer, 0);
  const activePeers = new ActivePeerTracker(() => {});
  const pairKeys = new RelayedPeerKeyStore(
    { localPeer },
    { aesGcm: aead, counters, onKeyNeeded: () => {} },
  );
  const frameSealer = new EndToEndFrameSealer({ pairKeys, datagramBuilder, counters });
  const arpConverter = new ArpUnicastConverter();
  const multicastSelector = new MulticastLinkSelector({ localPeer }, { routes, activePeers });
  const guard = new AddressGuard(routes);
  guard.setTable(GUARD_TABLE);
  const deps = {
    guard,
    gate: new WorkerGate(routes),
    routes,
    macs,
    datagramBuilder,
    counters,
    activePeers,
    arpConverter,
    frameSealer,
    multicastSelector,
  };
  const forwarder = new FrameForwarder({ localPeer }, deps);
  const loopDetector = new ForwardingLoopDetector();
  return {
    link,
    datagramPort,
    tap: new DiscardingTapPort(),
    forwarder,
    loopDetector,
    pairKeys,
    ...deps,
  };
}

/**
 * Completes path MTU discovery by simulating the replies of a neighbour on a 1500-byte underlay.
 */
function settleMtu(link: Link): void {
  const { lifecycle } = link;
  lifecycle.handleControl(ACK, new Uint8Array(0), 0);
  lifecycle.handleTooBig(UNDERLAY_MTU, 0);
  const { mtu } = lifecycle;
  lifecycle.handleControl(MTU_VERIFIED, new Uint8Array([mtu >>> 8, mtu & 255]), 0);
  if (!lifecycle.isMtuKnown) throw new Error('path MTU discovery did not finish');
  while (lifecycle.pollAction() !== null);
}

/**
 * Builds an Ethernet frame with an IPv4 TCP packet from the local workload to the remote workload.
 */
export function makeFrame(frameBytes = FRAME_BYTES, df = true): Uint8Array {
  const frame = new Uint8Array(frameBytes);
  writeU48(frame, 0, REMOTE_MAC);
  writeU48(frame, 6, LOCAL_MAC);
  writeU16(frame, 12, 0x0800);
  frame[14] = 0x45;
  writeU16(frame, 16, frameBytes - 14);
  writeU16(frame, 20, df ? 0x4000 : 0);
  frame[22] = 64;
  frame[23] = 6;
  frame.set([10, 77, 0, 1, 10, 77, 0, 2], 26);
  return frame;
}
