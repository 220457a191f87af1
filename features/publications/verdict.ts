/**
 * Decides what the observations of a test mean. A test has two parts:
 *
 *   inside    server ──▶ overlay ──▶ service                  from a stand-in for a public address
 *   outside   target ──▶ Internet ──▶ server ──▶ overlay ──▶ service
 *
 * The inside part works on every line. The outside part adds the provider's firewall and the
 * server's NAT, for which the arrival of real clients is evidence too.
 */
import type { Family } from '../../lib/core/ip.ts';
import type { PublishedPortRules } from '../facts.ts';
import type { ProxyKind } from './listeners.ts';
import type { ProbeResult } from './probe-port.ts';
import { isRange, type Ports } from './publication.ts';

/** The first step that fails, or how far a test could see. An index is a code on the wire. */
export const FINDINGS = [
  'untested',
  /** The publication or its server does not have this address family. */
  'absent',
  'connected',
  'forwarded',
  'no-outside-path',
  'narrowed',
  'target-unreachable',
  'target-not-applied',
  'server-unreachable',
  'server-not-applied',
  'no-rule',
  'not-listening',
  'loopback-only',
  'port-blocked',
  'server-firewall',
  'target-firewall',
  'docker-proxy',
  'rootless-proxy',
  'server-not-forwarding',
  'server-full',
  'too-many-flows',
  'workload-missing',
  'target-routing',
] as const;
export type Finding = (typeof FINDINGS)[number];
export type Verdict = Readonly<Record<Family, Finding>>;

/** Returns the verdict for a cause that does not depend on the address family. */
export const verdictOf = (finding: Finding): Verdict => ({ 4: finding, 6: 'absent' });

/**
 * Returns the family whose finding stands for the publication, which fails if either family does.
 * Rules that admit only some clients may exclude IPv6 on purpose, and never count as working.
 */
export function mainFamilyOf(verdict: Verdict): Family {
  if (isFailure(verdict[4]) || verdict[4] === 'narrowed') return 4;
  return verdict[4] === 'absent' || isFailure(verdict[6]) ? 6 : 4;
}

export const mainFindingOf = (verdict: Verdict): Finding => verdict[mainFamilyOf(verdict)];

export const isWorking = (finding: Finding): boolean =>
  finding === 'connected' || finding === 'forwarded';

export const isFailure = (finding: Finding): boolean =>
  !isWorking(finding) && !['untested', 'absent', 'no-outside-path', 'narrowed'].includes(finding);

export type PortAccess = PublishedPortRules['access'];

export interface InsideObservations {
  readonly ports: Ports;
  readonly access: PortAccess;
  /** Which socket would get the clients. A DNAT rule can lead them to a container without one. */
  readonly listener: 'service' | ProxyKind | 'loopback' | 'none';
  /** Null if the server has sent no probe. */
  readonly probe: ProbeResult | null;
  /** Where new connections have gone after the target's firewall. Null if that is not counted. */
  readonly delivered: { readonly program: boolean; readonly container: boolean } | null;
  readonly hasOverflowed: boolean;
}

/** Returns a failure, `narrowed`, or what holds if the outside part succeeds too. */
export function judgeInside(seen: InsideObservations): Finding {
  const { ports, access, listener, probe, delivered } = seen;
  if (access === 'closed') return 'no-rule';
  if (listener === 'rootless-proxy') return listener;
  if (listener === 'docker-proxy' && delivered?.program) return listener;
  if (seen.hasOverflowed) return 'too-many-flows';
  if (probe === 'open') return 'connected';
  const noService = listener === 'loopback' ? 'loopback-only' : 'not-listening';
  // A service with a range of ports opens them only when it needs them.
  const mustListen = !isRange(ports);
  const lacksSocket = mustListen && (listener === 'none' || listener === 'loopback');
  if (lacksSocket && !delivered?.container) return noService;
  if (probe === null) return access === 'narrowed' ? 'narrowed' : 'untested';
  if (delivered !== null && !delivered.program && !delivered.container) return 'target-firewall';
  if (probe === 'refused') return mustListen ? noService : 'forwarded';
  return ports.protocol === 'udp' ? 'forwarded' : 'target-firewall';
}

/** A server's counts of new connections, before and after its firewall. */
export interface ServerCounts {
  readonly arrived: number;
  readonly forwarded: number;
}

export interface OutsideObservations {
  /** The counts around the target's probe. */
  readonly before: ServerCounts;
  readonly after: ServerCounts;
  /** Whether the probe has left by the target's own line. */
  readonly hasOwnLine: boolean;
  /** Whether the server has recently forwarded a real client. */
  readonly hasClients: boolean;
}

/**
 * Judges an outside probe that got no answer. Returns null if the server forwards the port anyway:
 * a target drops a probe that returns from its own address, and many lines block port 25.
 */
export function judgeOutside(seen: OutsideObservations): Finding | null {
  const { before, after } = seen;
  if (after.forwarded > before.forwarded) return null;
  if (after.arrived > before.arrived) return 'server-firewall';
  if (seen.hasClients) return null;
  return seen.hasOwnLine ? 'port-blocked' : 'no-outside-path';
}
