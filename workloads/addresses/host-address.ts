/**
 * Gives this host an address on the overlay by itself, once in its life: from then on it has what
 * is stored (host/routes/exposures.ts), also nothing after `weave hide`. No start waits for it, as an
 * address may have to wait for other hosts.
 */

import type { Env } from '../../core/env.js';
import { errorCode, errorText } from '../../core/errors.js';
import { cidrContains, formatCidr, type Ip } from '../../core/ip.js';
import { toCidr } from '../../core/ipv4.js';
import type { ExposureRecord } from '../../host/routes/exposures.js';
import type { IpamStatus } from '../../ipam/interfaces.js';
import { cidrSize } from '../../ipam/space/range.js';
import type { ExposeOptions } from '../attach-control.js';

/** Hosts take at most this part of the range by themselves; the rest is for workloads. */
const SHARE_OF_HOSTS = 1 / 16;
const COMPLAINT = 'address of this host';
/** Where nothing is to be done, a look every five seconds will do. */
const LOOK_EVERY = 10;

export interface MeshFacts {
  /** Peers that this router was told to connect to. */
  readonly targets: number;
  /** Hosts in the mesh, this one included. */
  readonly hosts: number;
  /** A neighbour runs Weave Net 2, where hosts get addresses only when they are told to. */
  readonly hasOriginals: boolean;
}

export type Step =
  | { readonly kind: 'rest' }
  /** For other hosts, one of which may own the whole range. */
  | { readonly kind: 'wait' }
  | { readonly kind: 'take' };

export function nextStep(
  exposures: readonly ExposureRecord[] | null,
  { universe, defaultSubnet }: Pick<IpamStatus, 'universe' | 'defaultSubnet'>,
  { targets, hosts, hasOriginals }: MeshFacts,
): Step {
  const size = Math.min(cidrSize(universe), cidrSize(defaultSubnet));
  const isCrowded = hosts > size * SHARE_OF_HOSTS;
  if (exposures !== null || hasOriginals || isCrowded) return { kind: 'rest' };
  return { kind: targets > 0 && hosts === 1 ? 'wait' : 'take' };
}

export interface HostAddressDeps {
  readonly env: Env;
  readonly exposures: () => readonly ExposureRecord[] | null;
  readonly ipam: () => IpamStatus;
  readonly mesh: () => MeshFacts;
  readonly expose: (
    addresses: readonly string[],
    options: ExposeOptions & { readonly signal: AbortSignal },
  ) => Promise<readonly string[]>;
  /** Addresses of hosts that this one talks to over other networks. */
  readonly correspondents: () => readonly Ip[];
  /** Decides for good that this host gets none by itself. */
  readonly renounce: () => void;
}

export class HostAddress {
  readonly #deps: HostAddressDeps;
  readonly #end = new AbortController();
  #step: Step = { kind: 'wait' };
  #rests = 0;

  constructor(deps: HostAddressDeps) {
    this.#deps = deps;
    deps.env.health.set(COMPLAINT, null);
  }

  /** Why this host got no address in this run, in a sentence. */
  get fault(): string | null {
    return this.#deps.env.health.of(COMPLAINT)[0] ?? null;
  }

  /** This host will have an address in a moment, or as soon as others can be reached. */
  get isComing(): boolean {
    return this.#deps.exposures() === null && this.#step.kind !== 'rest';
  }

  start(): void {
    this.#deps.env.scheduler.every(500, 'the address of this host', () => this.check());
  }

  stop(): void {
    this.#end.abort();
  }

  async check(): Promise<void> {
    const { exposures, ipam, mesh, expose } = this.#deps;
    if (this.#end.signal.aborted) return;
    if (this.#step.kind === 'rest' && ++this.#rests % LOOK_EVERY !== 0) return;
    this.#step = nextStep(exposures(), ipam(), mesh());
    if (this.#step.kind !== 'take' || this.#findsConflict(ipam())) return;
    const options = { masquerade: false, automatic: true, signal: this.#end.signal };
    try {
      await expose([], options);
    } catch (error) {
      // The way to the rest of the world is in the range.
      if (errorCode(error) !== 'network-taken') throw error;
      this.#renounce(errorText(error));
    }
    this.#step = { kind: 'rest' };
  }

  /**
   * With an address of the range, everything for it goes to the overlay. Where the range was chosen
   * without a thought of the networks behind the default route, that may cut off the administrator.
   */
  #findsConflict(status: IpamStatus): boolean {
    const defaultSubnet = toCidr(status.defaultSubnet);
    const { correspondents } = this.#deps;
    const lost = correspondents().find((address) => cidrContains(defaultSubnet, address));
    if (lost === undefined) return false;
    const network = formatCidr(defaultSubnet);
    this.#renounce(
      `it talks to ${lost}, which it would then look for there, since ${network} contains ` +
        'it. Give all hosts another --ipalloc-range',
    );
    return true;
  }

  #renounce(why: string): void {
    const { renounce } = this.#deps;
    const { health } = this.#deps.env;
    health.set(COMPLAINT, `this host gets no address on the overlay by itself: ${why}`);
    renounce();
    this.#step = { kind: 'rest' };
  }
}
