/** What the main thread and the worker gate in each data plane thread share. */
import { type Cidr, cidrContains, type Ip } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';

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
  /** The target of a publication. Countless public clients reach a workload, but no DNS server. */
  readonly published?: 'host' | 'workload';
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
}

export interface GateSettings {
  readonly table: GateTable;
  /** The descriptor from `openFlowFile`, which is the same for every table. */
  readonly flowFile: number;
}
