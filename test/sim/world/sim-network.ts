/**
 * Deterministic simulation of a network of routers in one process, with latency, link failures,
 * blocked UDP, partitions and crashes. Time jumps from event to event. Routers have consecutive
 * addresses from 10.0.0.1 and listen on port 6783.
 */

import assert from 'node:assert/strict';
import { type Ip, joinHostPort, parseEndpoint, parseIp } from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import type { DialAction } from '../../../mesh/dial/dial-types.ts';
import { EventQueue } from './event-queue.ts';
import { HostKeys } from './host-keys.ts';
import type { SeededRandom } from './seeded-random.ts';
import { SimNode, type SimNodeOptions } from './sim-node.ts';
import { SimSocket } from './sim-socket.ts';
import type { SimHost, SimNetworkOptions, SimWorld } from './sim-world.ts';
import type { SlowLink } from './slow-link.ts';
import { Underlay } from './underlay.ts';

const DEFAULTS: SimNetworkOptions = {
  minLatencyMs: 1,
  maxLatencyMs: 40,
  blockProbability: 0.1,
  cutsWrites: true,
  password: null,
};
const DIAL_TIMEOUT_MS = 30_000;
const CHECK_MS = 250;
const RESEND_MS = 200;

export interface Route {
  readonly nodeIp: string;
  readonly sourceIp: string;
}

export class SimNetwork implements SimWorld {
  readonly events = new EventQueue();
  readonly random: SeededRandom;
  readonly options: SimNetworkOptions;
  readonly hostKeys = new HostKeys();
  readonly underlay: Underlay;
  /**
   * Fraction of packets lost. `SimOverlay` heartbeats are dropped, and TCP data is delayed by
   * RESEND_MS.
   */
  loss = 0;
  slowLink: SlowLink | null = null;
  /** Extra delay for TCP messages compared with data plane datagrams. */
  tcpDelayMs = 0;
  journal: string[] | null = null;
  /** Whether an on-path attacker reflects each connection back to the host that dialled it. */
  reflectsConnections = false;
  readonly #nodes = new Map<string, SimNode>();
  /**
   * Address pairs that cannot communicate at all. `#udpBlocked` holds pairs that can use only TCP.
   */
  readonly #cut = new Set<string>();
  readonly #udpBlocked = new Set<string>();
  #nextConnId = 1;
  #dialCount = 0;

  /** Addresses that accept no inbound connections, as if behind NAT. */
  readonly closed = new Set<string>();

  constructor(random: SeededRandom, options: Partial<SimNetworkOptions> = {}) {
    this.random = random;
    this.underlay = new Underlay(this.events, random);
    this.options = { ...DEFAULTS, ...options };
  }

  get nowMs(): number {
    return this.events.nowMs;
  }

  get nodes(): SimNode[] {
    return [...this.#nodes.values()];
  }

  /** Adds and starts a router. By default, its IP address is derived from its name. */
  addNode(options: SimNodeOptions, ip: string = ipOfName(options.name)): SimNode {
    const node = new SimNode({ password: this.options.password, ...options }, parseIp(ip), this);
    this.#nodes.set(node.ip, node);
    return node;
  }

  /** Adds unconnected routers named 1 to `count`. */
  addNodes(count: number, options: Partial<SimNodeOptions> = {}): SimNode[] {
    return Array.from({ length: count }, (_, i) =>
      this.addNode({ ...options, name: (i + 1) as PeerName }),
    );
  }

  /** Kills a router and starts a new one with the same name and address. */
  restart(node: SimNode, options: Partial<SimNodeOptions> = {}): SimNode {
    node.kill();
    return this.addNode({ name: node.name, ...options }, node.ip);
  }

  cut(a: SimNode, b: SimNode): void {
    this.#cut.add(pairOf(a.ip, b.ip));
  }

  /** Cuts every link between the two groups. */
  partition(left: readonly SimNode[], right: readonly SimNode[]): void {
    for (const a of left) for (const b of right) this.cut(a, b);
  }

  heal(): void {
    this.#cut.clear();
  }

  blockUdp(a: SimNode, b: SimNode): void {
    this.#udpBlocked.add(pairOf(a.ip, b.ip));
  }

  unblockUdp(): void {
    this.#udpBlocked.clear();
  }

  reachable(a: string, b: string): boolean {
    return !this.#cut.has(pairOf(a, b));
  }

  latencyMs(from: string, to: string, bytes = 0): number {
    const { minLatencyMs, maxLatencyMs } = this.options;
    const queueMs = this.slowLink?.passMs(from, to, bytes) ?? 0;
    const spreadMs = this.random.float() * (maxLatencyMs - minLatencyMs);
    const latencyMs = queueMs + this.tcpDelayMs + minLatencyMs + spreadMs;
    return this.#isLost() ? latencyMs + RESEND_MS : latencyMs;
  }

  sendDatagram(from: string, to: string, overlay: string, connectionUid: bigint): void {
    const pair = pairOf(from, to);
    if (this.#cut.has(pair) || this.#udpBlocked.has(pair) || this.#isLost()) return;
    this.events.after(this.latencyMs(from, to), () => {
      const target = this.#nodes.get(to)?.overlays.find(({ name }) => name === overlay);
      target?.handleHeartbeat(connectionUid);
    });
  }

  /**
   * Returns the node at which a connection to `ip` arrives, and the source address that it sees, or
   * null if the connection is dropped. Subclasses add address translation.
   */
  route(from: SimHost, ip: string): Route | null {
    return this.closed.has(ip) ? null : { nodeIp: ip, sourceIp: from.ip };
  }

  /** Connects to the first address that is not dropped. */
  dial(from: SimHost, action: DialAction): void {
    const fail = (address: string | undefined, text: string): void =>
      from.input((nowMs) => {
        const error = { code: 'tcp-failed', text: `dial tcp :0->${address}: connect: ${text}` };
        from.mesh.handleDialFailed(action.target, error, nowMs, address);
      });
    for (const address of action.addresses) {
      const { ip, port } = parseEndpoint(address) ?? assert.fail(address);
      const route = this.route(from, ip);
      if (route === null || !this.reachable(from.ip, route.nodeIp)) continue;
      this.events.after(this.latencyMs(from.ip, ip), () => {
        const to = this.#nodes.get(this.reflectsConnections ? from.ip : route.nodeIp);
        if (to?.alive === true && port === 6783) this.#join(from, to, address, action, route);
        else fail(address, 'connection refused');
      });
      return;
    }
    this.events.after(DIAL_TIMEOUT_MS, () => fail(action.addresses[0], 'connection timed out'));
  }

  /** Resets a random open connection. Returns false if there are no connections. */
  breakConnection(): boolean {
    const sockets = this.nodes.flatMap((node) => [...node.sockets.values()]);
    if (sockets.length === 0) return false;
    this.random.pick(sockets).breakOff();
    return true;
  }

  run(durationMs: number): void {
    this.events.runTo(this.nowMs + durationMs);
  }

  /** Runs the simulation until the condition is true, and fails the test after `limitMs`. */
  runUntil(condition: () => boolean, limitMs: number, what: string): void {
    const endMs = this.nowMs + limitMs;
    while (!condition()) {
      // Build the failure message only on timeout, because `describe` is slow.
      if (this.nowMs >= endMs) {
        assert.fail(`${what}: not within ${limitMs} ms\n${this.describe()}`);
      }
      this.events.runTo(this.nowMs + CHECK_MS);
    }
  }

  /** Formats every node's connections for an assertion message. */
  describe(): string {
    const lines = this.nodes.map((node) => {
      const connections = node
        .status()
        .connections.map(
          ({ state, address, outbound, lastError }) =>
            `${outbound ? '->' : '<-'}${address} ${state} ${lastError?.text ?? ''}`,
        );
      return `${formatPeerName(node.name)} ${node.ip}: ${connections.join('; ')}`;
    });
    return lines.join('\n');
  }

  #isLost(): boolean {
    return this.loss > 0 && this.random.chance(this.loss);
  }

  #join(
    from: SimHost,
    to: SimHost,
    address: string,
    { target, direct }: DialAction,
    { sourceIp }: Route,
  ): void {
    if (!from.alive) return;
    const near = new SimSocket(this.#nextConnId++, from, this);
    const far = new SimSocket(this.#nextConnId++, to, this);
    near.peer = far;
    far.peer = near;
    from.sockets.set(near.connId, near);
    to.sockets.set(far.connId, far);
    const source = joinHostPort(sourceIp, 40_000 + (this.#dialCount++ % 25_000));
    from.input((nowMs) => {
      const socket = { connId: near.connId, remoteAddr: address, localAddr: source, target };
      from.mesh.handleDialed(socket, direct, nowMs);
    });
    to.input((nowMs) => {
      const socket = { connId: far.connId, remoteAddr: source, localAddr: address };
      to.mesh.handleAccepted(socket, nowMs);
    });
  }
}

export const ipOfName = (name: PeerName): Ip => parseIp(`10.0.${(name >> 8) & 255}.${name & 255}`);

function pairOf(a: string, b: string): string {
  return a < b ? `${a} ${b}` : `${b} ${a}`;
}
