/**
 * Distributes frames across the queues of the TAP device, so that several data plane threads can
 * share the load. An eBPF program selects the queue using two maps:
 *
 * - `where` maps a MAC address to its peer, and is written by the primary data plane thread. The
 *   key is the 6-byte address, padded to 8 bytes. The value is the 6-byte peer name, a byte that is
 *   1 for local addresses, and a zero byte.
 * - `queues` maps a peer to its usable queues, and is written by the main thread. The key is the
 *   6-byte peer name, padded to 8 bytes. The value is a u32 count, followed by a u32 that is a
 *   packed list of 4-bit queue indexes.
 *
 * Source: TUNSETSTEERINGEBPF in linux/if_tun.h, Linux 4.16.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import { BpfMap, BpfProgram } from '../../lib/sys/bpf/bpf.ts';
import { BpfAssembler } from '../../lib/sys/bpf/bpf-assembler.ts';
import type { MacTableObserver } from '../mac-table.ts';
import { readU48, writeU48 } from '../packet/datagram-layout.ts';
import { TCP, UDP } from '../packet/transport-protocol.ts';
import type { ReadonlyMacTable } from '../shared-mac-table-reader.ts';

/**
 * The type and size of the two eBPF maps that the steering program uses. Each map has as many
 * entries as the data plane's MAC table.
 */
const SHAPE = { type: 'hash', keyBytes: 8, valueBytes: 8, maxEntries: 65_536 } as const;
const IS_HERE_AT = 6;
/** eBPF helper IDs from linux/bpf.h. */
const LOOK_UP = 1;
const LOAD_BYTES = 26;
/**
 * Offsets into the eBPF program's stack. `KEY` holds the key for map lookups. `IP` holds a copy of
 * the packet's IP header and its TCP or UDP ports.
 */
const KEY = -8;
const IP = -56;

/**
 * File descriptors and shared memory for TAP queue steering. They can be passed to any thread in
 * the process.
 */
export interface QueueSteeringHandles {
  readonly macMapFd: number;
  readonly programFd: number;
  /**
   * A shared Int32 that is incremented on every change to the eBPF map of MAC addresses (`where`).
   */
  readonly macMapChangeCount: SharedArrayBuffer;
}

/** Owns the steering program and its maps. Used on the main thread. */
export class TapQueueSteering {
  readonly handles: QueueSteeringHandles;
  readonly program: BpfProgram;
  readonly #macMap = BpfMap.create('weave_where', SHAPE);
  readonly #queueMap = BpfMap.create('weave_queues', SHAPE);
  /** The indexes of the lanes that can reach a peer, by peer name. */
  readonly #lanesByPeer = new Map<PeerName, readonly number[]>();

  /**
   * Creates the maps and loads the program.
   * @throws {WeaveError} If eBPF is unavailable.
   */
  constructor() {
    const code = steeringProgram(this.#macMap.fd, this.#queueMap.fd);
    this.program = BpfProgram.load('weave_steer', code, 'socket-filter');
    const macMapChangeCount = new SharedArrayBuffer(4);
    this.handles = { macMapFd: this.#macMap.fd, programFd: this.program.fd, macMapChangeCount };
  }

  /**
   * Sets whether a lane may carry traffic to a peer. Flows to the peer are distributed by hash
   * across the primary thread and the lanes that can reach the peer.
   */
  setLaneUsable(peer: PeerName, lane: number, isUsable: boolean): void {
    const others = (this.#lanesByPeer.get(peer) ?? []).filter((other) => other !== lane);
    // Sort the thread numbers so that both peers assign a flow to the same thread.
    const lanes = isUsable ? [...others, lane].sort() : others;
    if (lanes.length === 0) {
      this.#lanesByPeer.delete(peer);
      this.#queueMap.delete(entryOf(peer));
      return;
    }
    this.#lanesByPeer.set(peer, lanes);
    const queues = lanes.reduce((all, each) => (all | each) << 4, 0);
    this.#queueMap.set(
      entryOf(peer),
      new Uint8Array(Uint32Array.of(lanes.length + 1, queues).buffer),
    );
  }

  /** Closes the program and its maps. Call this after the data plane threads have exited. */
  close(): void {
    for (const part of [this.program, this.#macMap, this.#queueMap]) part.close();
  }
}

/**
 * A copy of the MAC table that is stored in an eBPF map. The primary data plane thread writes it,
 * and the lanes read it.
 */
export class SharedMacTable implements MacTableObserver, ReadonlyMacTable {
  readonly #localPeer: PeerName;
  readonly #map: BpfMap;
  readonly #changeCount: Int32Array;

  constructor(localPeer: PeerName, { macMapFd, macMapChangeCount }: QueueSteeringHandles) {
    this.#localPeer = localPeer;
    this.#map = new BpfMap(macMapFd, 'weave_where', SHAPE);
    this.#changeCount = new Int32Array(macMapChangeCount);
  }

  get changeCount(): number {
    return Atomics.load(this.#changeCount, 0);
  }

  lookup(mac: number): number {
    const value = this.#map.get(entryOf(mac));
    return value === null ? -1 : readU48(value, 0);
  }

  onMacLearnt(mac: number, peer: PeerName): void {
    const value = entryOf(peer);
    value[IS_HERE_AT] = peer === this.#localPeer ? 1 : 0;
    try {
      this.#map.set(entryOf(mac), value);
    } catch {
      // The kernel is out of memory. Without an entry, frames for this address fall back to queue
      // 0.
      this.#map.delete(entryOf(mac));
    }
    Atomics.add(this.#changeCount, 0, 1);
  }

  onMacRemoved(mac: number): void {
    this.#map.delete(entryOf(mac));
    Atomics.add(this.#changeCount, 0, 1);
  }
}

function entryOf(macOrPeer: number): Uint8Array {
  const bytes = new Uint8Array(8);
  writeU48(bytes, 0, macOrPeer);
  return bytes;
}

/**
 * Assembles the eBPF program that selects a TAP queue for each frame. The program hashes
 * unfragmented TCP and UDP flows from local workloads across the queues that are usable for the
 * destination peer. All other frames go to queue 0.
 *
 * R6 holds the packet, R7 the queue count, R8 the queue list and R9 the flow hash.
 */
function steeringProgram(where: number, queues: number): Uint8Array {
  const code = new BpfAssembler().copy(6, 1).set(1, 0).store(8, 10, KEY, 1);
  const load = (at: number, bytes: number, to: number): BpfAssembler => {
    code.copy(1, 6).set(2, at).stackAddress(3, to).set(4, bytes).call(LOAD_BYTES);
    return code.jumpIf(0, '!=', 0, 'first');
  };
  const lookUp = (map: number): BpfAssembler =>
    code.loadMap(1, map).stackAddress(2, KEY).call(LOOK_UP).jumpIf(0, '==', 0, 'first');
  // Combine addresses and ports with XOR, so that both directions of a flow get the same hash.
  const fold = (protocolAt: number, addressesAt: number, portsAt: number): void => {
    code.load(1, 1, 10, IP + protocolAt).jumpIf(1, '==', TCP.protocol, `flow ${portsAt}`);
    code.jumpIf(1, '!=', UDP.protocol, 'first').label(`flow ${portsAt}`);
    code.load(2, 9, 10, IP + portsAt).load(2, 1, 10, IP + portsAt + 2);
    code.xor(9, 1);
    for (let at = addressesAt; at < portsAt; at += 4) code.load(4, 1, 10, IP + at).xor(9, 1);
  };
  load(6, 6, KEY);
  lookUp(where).load(1, 1, 0, IS_HERE_AT).jumpIf(1, '==', 0, 'first');
  load(0, 6, KEY);
  lookUp(where).load(8, 1, 0, 0).store(8, 10, KEY, 1);
  lookUp(queues).load(4, 7, 0, 0).load(4, 8, 0, 4);
  load(12, 2, KEY).load(2, 1, 10, KEY).networkOrder(1, 16);
  code.jumpIf(1, '==', 0x86dd, 'ipv6').jumpIf(1, '!=', 0x0800, 'first');
  // Send fragments and packets with IPv4 options to queue 0.
  load(14, 24, IP).load(1, 1, 10, IP).jumpIf(1, '!=', 0x45, 'first');
  code.load(2, 1, 10, IP + 6).networkOrder(1, 16);
  code.jumpIf(1, 'bits', 0x3fff, 'first');
  fold(9, 12, 20);
  code.jump('choose').label('ipv6');
  load(14, 44, IP);
  fold(6, 8, 40);
  code.label('choose').multiply(9, 0x61c8_8647).shiftRight(9, 24).and(9, 0xffff);
  code.modulo(9, 7).shiftLeft(9, 2).shiftRightBy(8, 9).copy(0, 8).and(0, 0xf).exit();
  return code.label('first').set(0, 0).exit().assemble();
}
