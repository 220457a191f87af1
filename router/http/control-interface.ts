/**
 * What the routes need from the router's services, each of which implements its part. Tests of the
 * API, the command line and the page use plain values instead.
 */
import type { JoinTokenReply, JoinTokenRequest } from '../../api/join-token-request.js';
import type { ChangeMembersReply, ChangeMembersRequest } from '../../api/members.js';
import type { PingReply, PingTarget } from '../../api/ping.js';
import type { Report } from '../../api/report.js';
import type { RemovalOptions } from '../../ipam/interfaces.js';
import type { IpamControl } from '../../workloads/addresses/ipam-control.js';
import type { AttachControl } from '../../workloads/attach-control.js';
import type { NamesControl } from '../../workloads/names/names-control.js';
import type { ProbeResult } from '../report/readiness.js';

/**
 * The services that the routes call; null: that one is off, and has no routes.
 *
 * Calls reject with `RequestError` for errors that the client can correct; it contains the HTTP
 * status. Any other error is an internal one (500).
 */
export interface Control {
  readonly reporter: ReportControl;
  readonly peers: PeerControl;
  readonly members: MembersControl | null;
  readonly attachments: AttachControl;
  readonly names: NamesControl | null;
  readonly ipam: IpamControl | null;
  readonly policies: { podAddresses(pod: string): readonly string[] } | null;

  /** Removes bridge, interfaces, rules and stored state. The caller must then stop the process. */
  reset(): Promise<string>;
  /** Starts a clean shutdown. To be called after the response has been sent. */
  stop(): void;
  /** Like `stop`, but another router takes over. */
  handOver(): void;
}

export interface ReportControl {
  /** False while the router is starting: status pages then have status 503. */
  ready(): boolean;
  /** Results of `/readyz` and `/livez`. */
  readonly health: { ready(): Promise<ProbeResult>; serves(): ProbeResult; live(): ProbeResult };
  report(): Promise<Report>;
  /** Prometheus text format 0.0.4. */
  metrics(): Promise<string>;
  /** The same for everybody on the network, a second old at most. */
  publicMetrics(): Promise<string>;
}

export interface PeerControl {
  /**
   * Adds all targets that are valid and can be resolved.
   * @param peers each `host[:port]`.
   * @param replace forget all previous targets, even if `peers` is empty.
   * @returns one error message for each invalid entry; the others are added all the same.
   */
  connect(peers: readonly string[], replace: boolean): Promise<readonly string[]>;
  /**
   * @param peers the same texts as given to `connect`, or addresses of absent hosts
   * @returns those that were neither, so that nothing was done.
   */
  forget(peers: readonly string[]): Promise<readonly string[]>;

  /** A peer is gone for good: its addresses become ours, and no host calls it any more. */
  removePeer(peer: string, options: RemovalOptions): Promise<RemovedPeer>;
  /** This host leaves for good: its addresses pass to another one. */
  leave(): Promise<void>;

  /** Lets new hosts join the network. */
  joinToken(request: JoinTokenRequest): JoinTokenReply;

  /** One probe to a neighbour, or to whoever uses an address. */
  ping(target: PingTarget): Promise<PingReply>;
}

export interface MembersControl {
  /** May take some seconds. */
  change(request: ChangeMembersRequest): Promise<ChangeMembersReply>;
  /** @param peer MAC form */
  isMember(peer: string): boolean;
  /** The others refuse this host: it was removed, or has missed a new password. */
  isLeftOut(): boolean;
  /** The newest one. Secret. */
  password(): string;
  /** Whether it is the newest one, or was one before. */
  knows(password: string): boolean;
}

export interface RemovedPeer {
  /** That came to us. */
  readonly addresses: number;
  /** It was among the hosts that this one calls. */
  readonly wasCalled: boolean;
}
