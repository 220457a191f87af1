/**
 * Turns a router's report into diagnostic findings. `weave doctor`, `weave status`, `weave launch`
 * and the dashboard all print these.
 */
import { parseTargetHost } from '../core/target-address.js';
import {
  describeFault,
  explainLocalMemberStatus,
  explainNetworkRejection,
  type FaultCode,
  type IpamFaultCode,
  type MembershipState,
  suggestIpamFix,
} from './faults.js';
import { assessHostHealth } from './host-health.js';
import type { RouterStatusReport } from './report.js';

export interface DiagnosticFinding {
  readonly subject: string;
  /** The severity. `unknown` means that the check could not be run. */
  readonly state: 'ok' | 'warning' | 'fault' | 'unknown';
  /** Description of the finding, without a trailing full stop. */
  readonly text: string;
  /**
   * The suggested fix, as a shell command or as a sentence that quotes commands. Null if there is
   * no fix to suggest, or if `text` already includes it.
   */
  readonly fix: string | null;
}

const finding =
  (state: DiagnosticFinding['state']) =>
  (subject: string, text: string): DiagnosticFinding => ({ subject, state, text, fix: null });
export const createOkFinding = finding('ok');
export const createWarningFinding = finding('warning');
export const createFaultFinding = finding('fault');
export const createSkippedFinding = finding('unknown');

/**
 * The values to substitute into a fault's description and suggested fix. The templates are in
 * faults.ts.
 */
interface FaultDetails {
  /** Text to prepend to the fault description. */
  readonly before?: string;
  readonly after?: string;
  /**
   * The host that the fault concerns. `host`, `number` and `membership` are passed to the function
   * that builds the suggested fix.
   */
  readonly host?: string;
  readonly number?: number;
  readonly membership?: MembershipState;
}

/** Builds a finding, including its suggested fix, from an entry of the fault table. */
export function createFindingFromFaultCode(
  state: DiagnosticFinding['state'],
  subject: string,
  code: FaultCode,
  { before = '', after = '', host = '', number = 0, membership = 'new' }: FaultDetails = {},
): DiagnosticFinding {
  const { text, fix } = describeFault(code);
  return {
    subject,
    state,
    text: `${before}${text}${after}`,
    fix: fix(host, number, membership),
  };
}

/** Prefix of `DiagnosticFinding.subject` for findings about a connection to another host. */
export const CONNECTION_FINDING_PREFIX = 'to ';

/**
 * Checks whether the whole network rejects this host, for example because the host was removed.
 * Returns the reason and a suggested fix, or null if the host is not being rejected.
 */
export function findNetworkRejection({
  Router: router,
  WeaveNet: extrasSection,
}: RouterStatusReport) {
  const localProblem = explainLocalMemberStatus(extrasSection?.Members?.Status ?? 'member');
  if (localProblem !== null) return localProblem;
  const extras = extrasSection?.Connections ?? [];
  return explainNetworkRejection(
    (router.Connections ?? []).map(({ State: state }, index) => ({
      state,
      code: extras[index]?.ErrorCode ?? null,
    })),
  );
}

/**
 * Returns whether this host is cut off from all other hosts. If it is, most other faults in the
 * report are only symptoms of that.
 */
export function isHostIsolated(report: RouterStatusReport): boolean {
  const [, ...others] = assessHostHealth(report);
  const areAllFaulty = others.length > 0 && others.every(({ level }) => level === 'fault');
  return areAllFaulty || findNetworkRejection(report) !== null;
}

/**
 * Returns one finding that summarises the healthy hosts, and one finding for each unhealthy host.
 * @param firewallDrops Findings about packets that this host's firewall drops. If such a finding
 *   explains a failed connection, it replaces the generic finding for that connection.
 */
export function diagnoseConnections(
  report: RouterStatusReport,
  firewallDrops: readonly DiagnosticFinding[] = [],
): DiagnosticFinding[] {
  const rejection = findNetworkRejection(report);
  if (rejection !== null)
    return [{ ...createFaultFinding('hosts', rejection.fault), fix: rejection.fix }];
  const [, ...others] = assessHostHealth(report);
  if (others.length === 0) {
    return [createOkFinding('hosts', "no other hosts yet; run 'weave join-token' to add one")];
  }
  const healthy = others.filter(({ level, state }) => level === 'ok' && state !== 'stopped').length;
  const relayed = others.filter(({ state }) => state === 'relayed').length;
  const how =
    relayed === 0 ? '' : `, ${relayed} relayed; run 'weave status connections' to see why`;
  return [
    ...(healthy === 0
      ? []
      : [
          createOkFinding(
            'hosts',
            `${healthy} of ${others.length} other hosts are connected${how}`,
          ),
        ]),
    ...others.flatMap(({ nickname, state, level, problem: text, fix, connection }) => {
      // For the first hour after a remote router is shut down cleanly, its absence is not reported
      // as a fault.
      const isStopped = level === 'ok' && state === 'stopped';
      if (isStopped)
        return [
          createOkFinding(
            `${CONNECTION_FINDING_PREFIX}${nickname}`,
            'the router on that host was stopped',
          ),
        ];
      if (level === 'ok') return [];
      const address = report.Router.Connections?.[connection ?? -1]?.Address ?? '';
      const causes = firewallDrops.filter(
        ({ subject }) => subject === `${CONNECTION_FINDING_PREFIX}${parseTargetHost(address)}`,
      );
      return causes.length > 0
        ? causes
        : [{ subject: `${CONNECTION_FINDING_PREFIX}${nickname}`, state: level, text, fix }];
    }),
  ];
}

/** Converts the allocator's problems to findings with suggested fixes. */
export const convertIpamProblemsToFindings = (
  found: readonly { code: IpamFaultCode | null; text: string; subject: string }[],
): DiagnosticFinding[] =>
  found.map(({ code, text, subject }) => {
    return { ...createFaultFinding('addresses', text), fix: suggestIpamFix(code, subject) };
  });

/**
 * Returns a warning for each workload whose multicast traffic is being dropped. The warning names
 * the group to which the workload sends the most frames.
 */
export function diagnoseMulticastDrops({
  WeaveNet: extrasSection,
}: RouterStatusReport): DiagnosticFinding[] {
  const streams = (extrasSection?.Multicast?.Groups ?? [])
    .flatMap(({ Group: group, Senders }) => Senders.map((sender) => ({ group, ...sender })))
    .sort((a, b) => b.FramesPerSecond - a.FramesPerSecond);
  const busiest = new Map(streams.toReversed().map((stream) => [stream.Workload, stream]));
  return [...busiest.values()].flatMap((stream) => {
    const { group, Workload: name, FramesPerSecond: rate, DroppedFrames, DroppedCopies } = stream;
    const text = `sends ${rate} frames per second to ${group}`;
    if (rate === 0) return [];
    if (DroppedFrames > 0) {
      return createFindingFromFaultCode('warning', name, 'multicast-limit', {
        before: `${text}; ${DroppedFrames} `,
      });
    }
    if (DroppedCopies === 0) return [];
    return createFindingFromFaultCode('warning', name, 'multicast-copies', {
      before: `${text}, and ${DroppedCopies} `,
    });
  });
}

/** Formats a finding's description and fix as one line. */
export const formatFinding = ({ text, fix }: DiagnosticFinding): string =>
  fix === null ? text : `${text}; ${fix}`;

/** Returns one line for each problem and warning in a report. */
export function listReportProblems(report: RouterStatusReport): string[] {
  const findings = [...diagnoseConnections(report), ...diagnoseMulticastDrops(report)];
  const lines = findings.flatMap((finding) => {
    if (finding.state === 'ok') return [];
    return `${finding.subject === 'hosts' ? '' : `${finding.subject}: `}${formatFinding(finding)}`;
  });
  // If this host is not a member, a finding and a warning report that in the same words. Remove the
  // duplicate.
  return [...new Set([...lines, ...(report.WeaveNet?.Warnings ?? [])])];
}

/** Maximum number of findings about rules that match nothing. `weave allow` lists all of them. */
const MAX_UNMATCHED_RULES = 5;

/**
 * Reports the access rules that match nothing. A missing target is a warning, because the intended
 * workload may be open. A missing source opens nothing, and is normal while a client is stopped.
 */
export function diagnoseUnmatchedRules(report: RouterStatusReport): DiagnosticFinding[] {
  const unmatched = report.WeaveNet?.Rules?.Unmatched ?? [];
  const findings = [
    ...unmatched
      .filter(({ Side }) => Side === 'target')
      .map(({ Rule, Arguments, Reason }) =>
        createFindingFromFaultCode('warning', 'rules', 'rule-unmatched', {
          before: `the rule ${Rule} `,
          after: `, because ${Reason}`,
          host: Arguments,
        }),
      ),
    ...unmatched
      .filter(({ Side }) => Side === 'source')
      .map(({ Rule, Reason }) =>
        createOkFinding('rules', `the rule ${Rule} allows nothing, because ${Reason}`),
      ),
  ];
  if (findings.length <= MAX_UNMATCHED_RULES) return findings;
  const { state } = findings[MAX_UNMATCHED_RULES] as DiagnosticFinding;
  const text = `${findings.length} rules in total match nothing`;
  const summary = { subject: 'rules', state, text, fix: 'weave allow' };
  return [...findings.slice(0, MAX_UNMATCHED_RULES), summary];
}
