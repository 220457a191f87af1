/** Formats the results of the cluster mode. */
import { formatSafetyNotice, type Violation } from '../violation.ts';
import { NODES } from './model.ts';
import type { Step } from './operations.ts';
import type { LogLine } from './router-logs.ts';
import type { StepResult } from './session.ts';
import type { Testbed } from './testbed.ts';

const MAX_VIOLATIONS_SHOWN = 8;
const MAX_LOG_LINES = 60;
const MAX_EVENTS = 12;

const seconds = (ms: number): string => (ms / 1000).toFixed(1);
const indent = (text: string): string => `    ${text.trim().replaceAll('\n', '\n    ')}`;

export const formatLogLine = ({ atMs, node, text }: LogLine): string =>
  `${new Date(atMs).toISOString().slice(11, 23)} ${node} ${text}`;

export function formatStep({ operation, title }: Step, result: StepResult): string {
  const { actionMs, recoveryMs, limitMs, waitedFor: last, pauseMs } = result;
  const detail = last?.detail.split('\n').slice(0, 2).join(' ').slice(0, 160);
  return [
    `${operation} ${title}`.trim(),
    ...(actionMs < 1000 ? [] : [`took ${seconds(actionMs)} s`]),
    ...(pauseMs === 0 ? [] : [`traffic paused for ${seconds(pauseMs)} s`]),
    ...(last === undefined
      ? []
      : [
          `until ${seconds(recoveryMs)} of ${seconds(limitMs)} s, ${last.kind}: ${last.subject}: ${detail}`,
        ]),
  ].join('; ');
}

/** Describes the violations, and the state of the cluster while it still exists. */
export async function formatFailure(
  testbed: Testbed,
  violations: readonly Violation[],
  log: readonly LogLine[],
): Promise<string> {
  const kubectl = async (args: string): Promise<string> => {
    const { stdout, stderr } = await testbed.cluster.kubectl(...args.split(' '));
    return `${stdout}${stderr}`.trim();
  };
  const events = await kubectl(
    'get events -A --field-selector=type=Warning --sort-by=.lastTimestamp',
  );
  const statuses = NODES.map(async (node) => {
    const text = await testbed.askRouter(node, '/status').catch((error: Error) => error.message);
    return `Status of ${node}:\n${indent(text.trim().split('\n\n')[0] ?? '')}`;
  });
  const hidden = violations.length - MAX_VIOLATIONS_SHOWN;
  return [
    ...formatSafetyNotice(violations),
    ...violations.slice(0, MAX_VIOLATIONS_SHOWN).map(({ kind, subject, detail }) => {
      return `VIOLATION ${kind}: ${subject}: ${detail.replaceAll('\n', '\n    | ')}`;
    }),
    ...(hidden > 0 ? [`… and ${hidden} more`] : []),
    `Objects:\n${indent(await kubectl('get pods,services,networkpolicies -A -o wide'))}`,
    `Latest warnings:\n${indent(events.split('\n').slice(-MAX_EVENTS).join('\n'))}`,
    ...(await Promise.all(statuses)),
    `Latest lines of the routers' logs:`,
    indent(log.slice(-MAX_LOG_LINES).map(formatLogLine).join('\n')),
  ].join('\n');
}

/** Lists the number of steps and the recovery times of each operation. */
export function formatRecoveries(results: ReadonlyMap<string, readonly StepResult[]>): string {
  const rows = [...results].sort(([a], [b]) => a.localeCompare(b));
  const format = (name: string, ...cells: (string | number)[]): string =>
    name.padEnd(20) + cells.map((cell) => `${cell}`.padStart(12)).join('');
  return [
    format('operation', 'steps', 'median (s)', 'longest (s)', 'pause (s)'),
    ...rows.map(([operation, all]) => {
      const times = all.map(({ recoveryMs }) => recoveryMs).sort((a, b) => a - b);
      const pauseMs = Math.max(...all.map((result) => result.pauseMs));
      const figures = [times[times.length >> 1] ?? 0, times.at(-1) ?? 0, pauseMs];
      return format(operation, all.length, ...figures.map(seconds));
    }),
  ].join('\n');
}
