/** What grants need from the router and from the other features. */
import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import { type Cidr, cidrsOverlap } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { FeatureContext } from '../../workloads/context.js';
import type { GrantsState } from './state.js';

/** A Docker network as one host has published it. */
interface DockerEntry {
  readonly origin: PeerName;
  readonly network: string;
  readonly kind: string;
  readonly subnet: Cidr;
}

export interface GrantsContext extends FeatureContext<unknown, GrantsState> {
  readonly sleeve: Pick<SleeveTransport, 'setAddressGuard' | 'onAddressRefused'>;
  /** The access rules of features/rules. */
  readonly enforcement: {
    /** The DNS names, without the domain, that the rules use as sources and as targets. */
    readonly ruleNames: { readonly sources: readonly string[]; readonly all: readonly string[] };
    /** Called before the rules are compiled. */
    onCompile: () => void;
    commit(): Promise<void>;
  };
  /** The approved networks of features/gateway, each with its approved gateways. */
  readonly listLans: () => readonly {
    readonly cidr: Cidr;
    readonly gateways: readonly PeerName[];
  }[];
  /** The networks of features/docker, or null if this host has no container engine. */
  readonly dockerNetworks: {
    readonly claims: readonly DockerEntry[];
    /** Lists the containers whose hosts lack a grant. */
    listUngranted(): { host: PeerName; subject: string; address: string | null }[];
    listOwnSubjects(): string[];
    subscribe(listener: () => void): void;
  } | null;
}

/**
 * A subnet within the allocation range is not guarded, because any workload may get an address
 * there.
 */
export const isGuardedNetwork = ({ kind, subnet }: DockerEntry, { ipam }: GrantsContext): boolean =>
  kind !== 'open' && !(ipam && cidrsOverlap(subnet, ipam.universe));
