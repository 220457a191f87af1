/**
 * What the kernel shall hold, as data. A new connection is judged in two directions, one after the
 * other; `drop` is final:
 *
 *   established, neighbour discovery, multicast, to itself: accepted
 *   egress:   source -> chain
 *   ingress:  destination -> chain
 *
 * Both maps hold local pods that some policy isolates. Such a group chain belongs to a set of
 * policies: it jumps to the chain of each, then logs and drops.
 */
import type { Cidr, Family, Ip } from '../../core/ip.js';
import type { PodPort, Protocol } from './objects.js';

export type Direction = 'ingress' | 'egress';
export const DIRECTIONS: readonly Direction[] = ['ingress', 'egress'];

export interface NamedSet {
  readonly family: Family;
  /** `endpoint`: elements are `ADDRESS . PORT`. */
  readonly type: 'address' | 'endpoint';
  readonly elements: ReadonlySet<string>;
}

/** A conjunction; what is null matches everything. */
export interface Rule {
  readonly family: Family | null;
  /** The other end: source for ingress, destination for egress. */
  readonly peer:
    | { readonly kind: 'set'; readonly set: string }
    | {
        readonly kind: 'block';
        readonly cidr: Cidr;
        readonly except: readonly Cidr[];
        /** Set with the bridge addresses of nodes that `except` names; null: it is empty. */
        readonly exceptNodes: string | null;
      }
    | null;
  readonly protocol: Protocol | null;
  /** Inclusive, sorted, disjoint. */
  readonly ports: readonly (readonly [number, number])[] | null;
  /** An endpoint set that holds the destination. */
  readonly endpoints: string | null;
}

export type Chain =
  | { readonly kind: 'group'; readonly direction: Direction; readonly policies: readonly string[] }
  | {
      readonly kind: 'policy';
      readonly direction: Direction;
      /** `namespace/name`. */
      readonly policy: string;
      readonly rules: readonly Rule[];
    };

/** What is judged by port; see frame-rules.ts. Names are quoted, as elements of sets. */
export interface PortRules {
  /** Ports of the local pods that something isolates. */
  readonly isolated: { readonly [D in Direction]: ReadonlySet<string> };
  /** `PORT . ADDRESS`: what those isolated for ingress may receive IP packets to. */
  readonly own: { readonly [F in Family]: ReadonlySet<string> };
}

/** `sockets`: for kernels without `fib`. Those of the kernel itself, e.g. for NFS, do not count. */
export type OwnPackets = 'addresses' | 'sockets';

export interface Ruleset {
  readonly allowMulticast: boolean;
  /**
   * Services may be translated by IPVS, which hands packets for a pod to the output hook: they pass
   * no forward hook. Then the rules are there, too, and this tells how they know what the node
   * sends by itself, which is never judged. null: without IPVS; `compile` does not know.
   */
  readonly ownPackets: OwnPackets | null;
  /** Nothing new is let in by this interface; null once the full state is known. */
  readonly closedBridge: string | null;
  readonly sets: ReadonlyMap<string, NamedSet>;
  readonly chains: ReadonlyMap<string, Chain>;
  /** Address of a local pod -> its group chain. */
  readonly ingress: ReadonlyMap<Ip, string>;
  readonly egress: ReadonlyMap<Ip, string>;
  /** null: the router files no ports, so that addresses are all there is. */
  readonly ports: PortRules | null;
  /** Closed ports whose pods these rules know: to be opened once the rules are laid. */
  readonly toOpen: readonly PodPort[];
}

export const NO_RULES: Pick<Ruleset, 'sets' | 'chains' | Direction> = {
  sets: new Map(),
  chains: new Map(),
  ingress: new Map(),
  egress: new Map(),
};

/**
 * Until the full state is known: new connections into the bridge are dropped, those that leave it
 * and running ones go on (the documented default of the original).
 */
export function startRuleset(options: {
  readonly bridge: string;
  readonly allowMulticast: boolean;
  readonly ownPackets?: OwnPackets | null;
}): Ruleset {
  return {
    ...NO_RULES,
    allowMulticast: options.allowMulticast,
    ownPackets: options.ownPackets ?? null,
    closedBridge: options.bridge,
    ports: null,
    toOpen: [],
  };
}
