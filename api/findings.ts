/**
 * What is wrong in a network as one router reports it, for everything that prints it: `weave doctor`,
 * `weave status`, `weave launch`, the status page.
 */
import { hostOf } from '../core/target-address.js';
import {
  type AddressFaultCode,
  explainRefusal,
  type FaultCode,
  faultOf,
  repairAddresses,
  type Standing,
} from './faults.js';
import { judgeHosts } from './host-health.js';
import type { Report } from './report.js';

export interface Finding {
  readonly about: string;
  /** `unknown`: that could not be looked at. */
  readonly state: 'ok' | 'warning' | 'fault' | 'unknown';
  /** A sentence without full stop. */
  readonly text: string;
  /** A command, or a sentence with commands in quotes; null: nothing, or the text says it. */
  readonly fix: string | null;
}

const finding =
  (state: Finding['state']) =>
  (about: string, text: string): Finding => ({ about, state, text, fix: null });
export const ok = finding('ok');
export const warning = finding('warning');
export const fault = finding('fault');
export const unknown = finding('unknown');

/** What a row of the table of faults leaves open. */
interface Particulars {
  /** Of the sentence. */
  readonly before?: string;
  readonly after?: string;
  /** See `Remedy`. */
  readonly host?: string;
  readonly number?: number;
  readonly standing?: Standing;
}

/** A row of the table of faults: only these have remedies. */
export function known(
  state: Finding['state'],
  about: string,
  code: FaultCode,
  { before = '', after = '', host = '', number = 0, standing = 'new' }: Particulars = {},
): Finding {
  const { text, fix } = faultOf(code);
  return { about, state, text: `${before}${text}${after}`, fix: fix(host, number, standing) };
}

/** Begins what findings about another host are about. */
export const TO = 'to ';

/** Why the whole network refuses this host; everything else follows from that. */
export function refusalIn({ Router: router, WeaveNet: own }: Report) {
  const extras = own?.Connections ?? [];
  return explainRefusal(
    (router.Connections ?? []).map(({ State: state }, index) => ({
      state,
      code: extras[index]?.ErrorCode ?? null,
    })),
  );
}

/** No other host can be reached; everything else follows from that. */
export function isCutOff(report: Report): boolean {
  const [, ...others] = judgeHosts(report);
  const areAllFaulty = others.length > 0 && others.every(({ level }) => level === 'fault');
  return areAllFaulty || refusalIn(report) !== null;
}

/**
 * One finding for all that are well, and one for each other host that is not.
 * @param refusals what this host itself refuses. They explain why a connection fails.
 */
export function aboutConnections(report: Report, refusals: readonly Finding[] = []): Finding[] {
  const refusal = refusalIn(report);
  if (refusal !== null) return [{ ...fault('hosts', refusal.fault), fix: refusal.fix }];
  const [, ...others] = judgeHosts(report);
  if (others.length === 0) {
    return [ok('hosts', "this host is alone; 'weave join-token' prints how another one joins")];
  }
  const well = others.filter(({ level, state }) => level === 'ok' && state !== 'stopped').length;
  const relayed = others.filter(({ state }) => state === 'relayed').length;
  const how =
    relayed === 0 ? '' : `, ${relayed} through others: 'weave status connections' says why`;
  return [
    ...(well === 0
      ? []
      : [ok('hosts', `${well} of ${others.length} others are well connected${how}`)]),
    ...others.flatMap(({ nickname, state, level, fault: text, fix, connection }) => {
      // After an hour that is a fault.
      const isStopped = level === 'ok' && state === 'stopped';
      if (isStopped) return [ok(`${TO}${nickname}`, 'its router was stopped there')];
      if (level === 'ok') return [];
      const address = report.Router.Connections?.[connection ?? -1]?.Address ?? '';
      const causes = refusals.filter(({ about }) => about === `${TO}${hostOf(address)}`);
      return causes.length > 0 ? causes : [{ about: `${TO}${nickname}`, state: level, text, fix }];
    }),
  ];
}

/** What the allocator has found. */
export const aboutAddresses = (
  found: readonly { code: AddressFaultCode | null; text: string; subject: string }[],
): Finding[] =>
  found.map(({ code, text, subject }) => {
    return { ...fault('addresses', text), fix: repairAddresses(code, subject) };
  });

/** Workloads that send more to groups than passes, each with the busiest group. */
export function aboutMulticast({ WeaveNet: own }: Report): Finding[] {
  const streams = (own?.Multicast?.Groups ?? [])
    .flatMap(({ Group: group, Senders }) => Senders.map((sender) => ({ group, ...sender })))
    .sort((a, b) => b.FramesPerSecond - a.FramesPerSecond);
  const busiest = new Map(streams.toReversed().map((stream) => [stream.Workload, stream]));
  return [...busiest.values()].flatMap((stream) => {
    const { group, Workload: name, FramesPerSecond: rate, DroppedFrames, DroppedCopies } = stream;
    const text = `sends ${rate} frames a second to ${group}`;
    if (rate === 0) return [];
    if (DroppedFrames > 0) {
      return known('warning', name, 'multicast-limit', { before: `${text}; ${DroppedFrames} ` });
    }
    if (DroppedCopies === 0) return [];
    return known('warning', name, 'multicast-copies', { before: `${text}, and ${DroppedCopies} ` });
  });
}

/** Without what it is about. */
export const inOneLine = ({ text, fix }: Finding): string =>
  fix === null ? text : `${text}; ${fix}`;

/** All that is not well, one line each. */
export function problemsIn(report: Report): string[] {
  const findings = [...aboutConnections(report), ...aboutMulticast(report)];
  const lines = findings.flatMap((finding) => {
    if (finding.state === 'ok') return [];
    return `${finding.about === 'hosts' ? '' : `${finding.about}: `}${inOneLine(finding)}`;
  });
  return [...lines, ...(report.WeaveNet?.Warnings ?? [])];
}
