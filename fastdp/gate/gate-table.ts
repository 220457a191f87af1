/** What the main thread and the worker gate in each data plane thread share. */
import { type Cidr, cidrContains, type Ip, ipBytes } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import { createFlowBuffer, FLOW_KEY, FlowTable } from './flow-table.js';

/** Destinations on an admin to which workers may open connections. */
export interface Opening {
  readonly addresses?: ReadonlySet<Ip>;
  readonly networks?: readonly Cidr[];
  /** The parts of `networks` that stay closed. */
  readonly except?: readonly Cidr[];
  /** The workers that may connect. The default is all of them. */
  readonly workers?: readonly PeerName[];
  /** The IP protocol number and the destination ports. The default is everything. */
  readonly ports?: { readonly protocol: number; readonly first: number; readonly last: number };
  /** The source MAC addresses whose broadcasts the bridge keeps within `networks`. */
  readonly confinedMacs?: { readonly first: number; readonly last: number };
}

export interface GateAttempt {
  readonly worker: PeerName;
  readonly to: Ip;
  readonly protocol: number;
  readonly port: number;
}

export const isOpenTo = ({ workers }: Opening, worker: PeerName): boolean =>
  workers?.includes(worker) ?? true;

export function admitsAttempt(opening: Opening, attempt: GateAttempt): boolean {
  const { addresses, networks = [], except = [], ports } = opening;
  const { worker, to, protocol, port } = attempt;
  const contains = (network: Cidr): boolean => cidrContains(network, to);
  if (ports && (ports.protocol !== protocol || port < ports.first || port > ports.last))
    return false;
  if (!isOpenTo(opening, worker)) return false;
  return addresses?.has(to) === true || (networks.some(contains) && !except.some(contains));
}

export interface GateTable {
  /** The hosts that need no opening. Neither do hosts that run Weave Net 2. */
  readonly trusted: ReadonlySet<PeerName>;
  readonly openings: readonly Opening[];
  /** The ports that lead to this host's DNS server. */
  readonly dnsPorts: readonly number[];
  /** False while openings may be missing. The gate then drops silently, so that clients retry. */
  readonly isComplete: boolean;
  readonly memory: GateMemory;
}

/** The buffers of the flow tables, which outlive each `GateTable`. */
export interface GateMemory {
  /** The flows other than TCP that this host or its workloads have started. */
  readonly flows: SharedArrayBuffer;
  /** The source addresses from which workers have recently sent packets to `dnsPorts`. */
  readonly dnsClients: SharedArrayBuffer;
}

export const createGateMemory = (): GateMemory => ({
  flows: createFlowBuffer(16),
  dnsClients: createFlowBuffer(12),
});

/**
 * Returns whether a worker may have sent a DNS query that came from this address.
 * @param nowMs The result of `performance.now()`, which all threads of a process share.
 */
export function isWorkerDnsClient({ dnsClients }: GateMemory, address: Ip, nowMs: number): boolean {
  const given = Buffer.from(ipBytes(address));
  const key = new Int32Array(FLOW_KEY.words);
  if (given.length === 4) key.set([0xffff, given.readInt32BE()], FLOW_KEY.remote + 2);
  else for (let i = 0; i < 4; i++) key[FLOW_KEY.remote + i] = given.readInt32BE(4 * i);
  return new FlowTable(dnsClients).has(key, toSeconds(nowMs));
}

export const toSeconds = (ms: number): number => (ms / 1000) | 0;
