/** Compares the codes that a router reports (docs/reference/problems.md) with the expected ones. */
import { type Violation, violation } from './violation.ts';

/** A problem in the JSON output of `weave status` or `weave doctor`. */
export interface ReportedProblem {
  readonly code: string;
  readonly subject: string;
  readonly message: string;
  readonly fix: { readonly text: string; readonly command: string | null } | null;
}

export interface ExpectedProblem {
  readonly description: string;
  /** The codes that report this problem. At least one of them must appear. */
  readonly codes: readonly string[];
}

export interface ExpectedHealth {
  readonly problems: readonly ExpectedProblem[];
  /** The further codes that may appear. */
  readonly tolerated: readonly string[];
}

export type HealthCommand = 'status' | 'doctor';

/** The codes that say that another host cannot be reached. */
export const UNREACHABLE_CODES = ['host-unreachable', 'router-stopped', 'connection-failed'];

/** The codes that can follow from the absence of another host, and of its free addresses. */
export const ABSENCE_CODES = [
  ...UNREACHABLE_CODES,
  ...['connecting', 'not-ready'],
  ...['cut-off', 'owner-gone', 'allocation-delayed', 'few-free', 'none-free'],
];

/** Parses a command's JSON output, without its note on standard error about unchecked hosts. */
export const parseJsonOutput = (output: string): unknown =>
  JSON.parse(output.replace(/^UNCHECKED: .*$/m, ''));

/** Returns the problems in a command's JSON output, or null if the output has no such list. */
export function parseProblems(output: string): ReportedProblem[] | null {
  try {
    const { problems, WeaveNet } = parseJsonOutput(output) as {
      problems?: ReportedProblem[];
      WeaveNet?: { problems?: ReportedProblem[] };
    };
    return problems ?? WeaveNet?.problems ?? null;
  } catch {
    return null;
  }
}

export const formatProblems = (problems: readonly ReportedProblem[]): string =>
  problems
    .map(({ code, subject, message, fix }) => {
      return `[${code}] ${subject}: ${message}${fix === null ? '' : `\n  -> ${fix.text}`}`;
    })
    .join('\n') || 'no problem is reported';

/** Returns a violation for each problem that is not reported, and for each unexplained code. */
export function compareCodes(
  command: HealthCommand,
  host: string,
  { problems, tolerated }: ExpectedHealth,
  reported: readonly ReportedProblem[],
): Violation[] {
  const found = (kind: string, detail: string): Violation =>
    violation(`${command}-${kind}`, host, `${detail}\n${formatProblems(reported)}`);
  const actual = new Set(reported.map(({ code }) => code));
  const explained = new Set([...problems.flatMap(({ codes }) => codes), ...tolerated]);
  return [
    ...problems
      .filter(({ codes }) => !codes.some((code) => actual.has(code)))
      .map(({ description, codes }) =>
        found('false-ok', `${description}, so ${codes.join(' or ')} is expected`),
      ),
    ...[...actual]
      .filter((code) => !explained.has(code))
      .map((code) => found('false-alarm', `nothing in the model explains ${code}`)),
  ];
}
