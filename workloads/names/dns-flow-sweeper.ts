/**
 * Deletes the conntrack entries of UDP flows that may lead to the wrong DNS server. NAT applies
 * only to a flow's first packet, so a client that keeps its socket, as nginx does, would otherwise
 * never move.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Ip } from '../../lib/core/ip.ts';
import { Conntrack, type ConntrackFlow } from '../../lib/sys/netlink/conntrack.ts';

const UDP = 17;
/**
 * How many more sweeps look for reversed flows. If the other server answers a query whose entry has
 * been deleted, that answer creates an entry in which the client's next queries are replies.
 */
const FOLLOW_UP_SWEEPS = 3;

/** Everything that decides which server gets a new flow. */
export interface DnsFlowRouting {
  /** The overlay addresses on which queries are redirected. */
  readonly addresses: readonly string[];
  /** The addresses at which another server may get UDP queries. */
  readonly yielded: readonly string[];
  /** The port on which the router's server listens. */
  readonly port: number;
  readonly clientPort: number;
  /** The version of the access rules that admit clients to the other server. */
  readonly admissionVersion: number;
}

export class DnsFlowSweeper {
  readonly #isLocalWorkload: (address: Ip) => boolean;
  #swept: DnsFlowRouting | null = null;
  #followUpsLeft = 0;

  constructor(isLocalWorkload: (address: Ip) => boolean) {
    this.#isLocalWorkload = isLocalWorkload;
  }

  /**
   * Call this at every check, once the kernel has the rules for `routing`.
   * @throws {SysError} If the kernel lacks nf_conntrack_netlink, for example.
   */
  sweep(routing: DnsFlowRouting): void {
    const hasChanged = !isDeepStrictEqual(routing, this.#swept);
    if (!hasChanged && this.#followUpsLeft === 0) return;
    if (!hasChanged) this.#followUpsLeft -= 1;
    this.#swept = routing;
    const { addresses, yielded, port, clientPort } = routing;
    const isReversed = (flow: ConntrackFlow): boolean =>
      flow.replyToPort() === clientPort && addresses.includes(flow.replyTo());
    Conntrack.deleteFlows((flow) => {
      if (flow.protocol !== UDP) return false;
      if (flow.port !== clientPort || !addresses.includes(flow.to())) return isReversed(flow);
      if (!hasChanged) return false;
      // A local workload's flow stays with the router, because its answer may be on the way.
      if (flow.replyPort() === port)
        return yielded.includes(flow.to()) && !this.#isLocalWorkload(flow.from());
      this.#followUpsLeft = FOLLOW_UP_SWEEPS;
      return true;
    });
  }
}
