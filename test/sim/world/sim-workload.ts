/**
 * A simulated workload that resolves addresses like Linux. It sends up to three ARP requests one
 * second apart and queues frames until a reply arrives. It also answers ARP requests and pings.
 */

import {
  readU16,
  readU32,
  readU48,
  writeU16,
  writeU32,
  writeU48,
} from '../../../fastdp/packet/datagram-layout.ts';
import { DataPath } from './data-path.ts';
import type { SimNetwork } from './sim-network.ts';
import type { SimNode, SimNodeOptions } from './sim-node.ts';

const ALL = 0xffff_ffff_ffff;
const ARP = 0x0806;
/** EtherType of simulated pings (IEEE 802 local experimental). */
const PING = 0x88b5;
const REQUEST = 1;
const REPLY = 2;
const MAX_ARP_REQUESTS = 3;
const ARP_RETRY_MS = 1_000;

interface Neighbour {
  /** The neighbour's MAC address, or null while it is unresolved. */
  mac: number | null;
  /** Frames queued until the ARP reply arrives. */
  readonly waiting: Uint8Array[];
}

export interface WorkloadHost {
  readonly node: SimNode;
  readonly path: DataPath;
  readonly workload: SimWorkload;
}

/**
 * Adds a router with a real data plane and one workload. `lagMs` applies to both the router and the
 * data plane.
 */
export function addWorkloadHost(
  network: SimNetwork,
  options: SimNodeOptions,
  Path = DataPath,
): WorkloadHost {
  const path = new Path(network, options.name, options.lagMs);
  const node = network.addNode({ ...options, dataPaths: [path] });
  return { node, path, workload: new SimWorkload(network, path, options.name) };
}

class SimWorkload {
  readonly ip: number;
  /** Sequence numbers of the pings that were answered. */
  readonly answered = new Set<number>();
  /** Number of copies received of each ARP request. */
  readonly questions = new Map<string, number>();
  readonly #mac: number;
  readonly #path: DataPath;
  readonly #network: SimNetwork;
  readonly #neighbours = new Map<number, Neighbour>();
  #requestsSent = 0;

  /** Creates a workload whose IP and MAC addresses are derived from `number`. */
  constructor(network: SimNetwork, path: DataPath, number: number) {
    this.#network = network;
    this.#path = path;
    this.ip = 0x0a28_0000 + number;
    this.#mac = 0x0200_0000_0000 + number;
    path.onFrame = (frame) => this.#receive(frame);
  }

  ping(target: number, number: number, bytes = 60): void {
    this.#sendTo(target, pingFrame(REQUEST, number, this.ip, target, bytes));
  }

  #sendTo(target: number, frame: Uint8Array): void {
    const known = this.#neighbours.get(target);
    if (known !== undefined) {
      if (known.mac === null) known.waiting.push(frame);
      else this.#send(frame, known.mac);
      return;
    }
    const neighbour: Neighbour = { mac: null, waiting: [frame] };
    this.#neighbours.set(target, neighbour);
    this.#resolve(target, neighbour, MAX_ARP_REQUESTS);
  }

  #resolve(target: number, neighbour: Neighbour, left: number): void {
    if (neighbour.mac !== null) return;
    if (left === 0) {
      // Drop the queued frames. The next frame restarts address resolution.
      this.#neighbours.delete(target);
      return;
    }
    // Linux leaves the target MAC address empty. Put a counter there to identify each request.
    this.#send(arpFrame(REQUEST, this.#mac, this.ip, ++this.#requestsSent, target), ALL);
    this.#network.events.after(ARP_RETRY_MS, () => this.#resolve(target, neighbour, left - 1));
  }

  #send(frame: Uint8Array, to: number): void {
    writeU48(frame, 0, to);
    writeU48(frame, 6, this.#mac);
    this.#path.capture(frame);
  }

  #receive(frame: Uint8Array): void {
    const isArp = readU16(frame, 12) === ARP;
    if (isArp && readU16(frame, 20) === REQUEST) {
      const requestKey = `${readU32(frame, 28)} ${readU48(frame, 32)}`;
      this.questions.set(requestKey, (this.questions.get(requestKey) ?? 0) + 1);
    }
    const to = readU48(frame, 0);
    if (to !== ALL && to !== this.#mac) return;
    if (isArp) this.#receiveArp(frame);
    else this.#receivePing(frame);
  }

  #receiveArp(frame: Uint8Array): void {
    const mac = readU48(frame, 22);
    const ip = readU32(frame, 28);
    const isForUs = readU16(frame, 20) === REQUEST && readU32(frame, 38) === this.ip;
    let neighbour = this.#neighbours.get(ip);
    if (neighbour === undefined) {
      if (!isForUs) return;
      neighbour = { mac, waiting: [] };
      this.#neighbours.set(ip, neighbour);
    }
    neighbour.mac = mac;
    for (const waiting of neighbour.waiting.splice(0)) this.#send(waiting, mac);
    if (isForUs) this.#send(arpFrame(REPLY, this.#mac, this.ip, mac, ip), mac);
  }

  #receivePing(frame: Uint8Array): void {
    const number = readU32(frame, 16);
    const from = readU32(frame, 20);
    const to = readU32(frame, 24);
    if (to !== this.ip) return;
    if (readU16(frame, 14) === REPLY) this.answered.add(number);
    else this.#sendTo(from, pingFrame(REPLY, number, this.ip, from, frame.length));
  }
}

function arpFrame(kind: number, mac: number, ip: number, toMac: number, to: number): Uint8Array {
  const frame = new Uint8Array(42);
  writeU16(frame, 12, ARP);
  writeU32(frame, 14, 0x0001_0800);
  writeU16(frame, 18, 0x0604);
  writeU16(frame, 20, kind);
  writeU48(frame, 22, mac);
  writeU32(frame, 28, ip);
  writeU48(frame, 32, toMac);
  writeU32(frame, 38, to);
  return frame;
}

function pingFrame(
  kind: number,
  number: number,
  from: number,
  to: number,
  bytes: number,
): Uint8Array {
  const frame = new Uint8Array(bytes);
  writeU16(frame, 12, PING);
  writeU16(frame, 14, kind);
  writeU32(frame, 16, number);
  writeU32(frame, 20, from);
  writeU32(frame, 24, to);
  return frame;
}
