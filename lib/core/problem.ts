/**
 * Defines the one record that describes something wrong. `weave status`, `weave doctor`, the
 * dashboard and the metrics all show these records.
 */

import { chooseAdvice } from './pod-advice.ts';

/**
 * The severities, from best to worst. `ok` marks a check of `weave doctor` that passed, and
 * `unknown` marks a check that could not be run. Neither says that anything is broken.
 */
const SEVERITIES = ['ok', 'unknown', 'warning', 'fault'] as const;
export type Severity = (typeof SEVERITIES)[number];

export interface Problem {
  /** The code of the `ProblemKind`. It is a label in the metrics. */
  readonly code: string;
  readonly severity: Severity;
  /**
   * What is affected, as `AREA` or `AREA/OBJECT`, for example `routes/192.168.1.0/24`. Two records
   * with the same code and subject describe the same problem.
   */
  readonly subject: string;
  /** What is wrong and why, without a trailing full stop. Programs must not interpret it. */
  readonly message: string;
  readonly fix: Fix | null;
}

export interface Fix {
  /** The advice that is shown: a shell command, or a sentence that quotes commands. */
  readonly text: string;
  /**
   * A shell command that removes the problem when root runs it on this host. Null if the fix needs
   * a decision or another host, or if its commands only help to find the cause.
   */
  readonly command: string | null;
}

export const fixByCommand = (command: string, text = command): Fix => ({ text, command });

/** Returns a fix whose advice is a clause that quotes the command. */
export const fixByRunning = (command: string): Fix => fixByCommand(command, `run '${command}'`);

/**
 * A kind of problem: everything that calls for the same action. Each kind is declared once, in the
 * `problems.ts` of the directory that owns it, and `npm run docs` generates the reference from it.
 */
export interface ProblemKind {
  /** A constant in kebab case. */
  readonly code: string;
  readonly severity: 'fault' | 'warning';
  /** What is wrong, in complete sentences. */
  readonly meaning: string;
  /** What to do, as a clause with its commands in single quotes. It must be safe in every case. */
  readonly advice: string;
  /**
   * Describes one occurrence.
   * @param fix Advice for this case, which replaces the general advice. A string has no command.
   */
  create(subject: string, message: string, fix?: Fix | string): Problem;
}

interface KindDefinition extends Pick<ProblemKind, 'meaning' | 'advice'> {
  /** Builds the general advice in the Kubernetes pod, if `advice` does not work there. */
  readonly adviceOnNode?: (advice: string) => string;
}

/** The meaning of each kind whose module has been loaded. */
const meanings = new Map<string, string>();

/** Returns what a code means. Another host may report a code that this router does not know. */
export const findMeaning = (code: string): string | undefined => meanings.get(code);

const defineKind =
  (severity: ProblemKind['severity']) =>
  (code: string, { meaning, advice, adviceOnNode }: KindDefinition): ProblemKind => {
    meanings.set(code, meaning);
    return {
      ...{ code, severity, meaning, advice },
      create: (subject, message, fix = chooseAdvice(advice, adviceOnNode?.(advice) ?? advice)) =>
        withSeverity(severity)(code, subject, message, fix),
    };
  };

/** Declares a kind of problem that means that something is broken. */
export const defineFault = defineKind('fault');
/** Declares a kind of problem that needs attention, although traffic may still flow. */
export const defineWarning = defineKind('warning');

/** Returns a function that creates problems. A string as `fix` is advice without a command. */
const withSeverity =
  (severity: Severity) =>
  (code: string, subject: string, message: string, fix: Fix | string | null = null): Problem => ({
    code,
    severity,
    subject,
    message,
    fix: typeof fix === 'string' ? { text: fix, command: null } : fix,
  });

export const createPassedCheck = (subject: string, message: string, fix?: Fix | string): Problem =>
  withSeverity('ok')('passed', subject, message, fix);

export const createSkippedCheck = (subject: string, message: string, fix?: Fix | string): Problem =>
  withSeverity('unknown')('not-checked', subject, message, fix);

/** Returns the part of a problem's subject that precedes the object. */
export const areaOf = ({ subject }: Problem): string => subject.split('/', 1)[0] as string;

/** Returns a string that is equal for two records of the same problem. */
export const identifyProblem = ({ code, subject }: Problem): string => `${code} ${subject}`;

/** Keeps the first record of each problem. Passed and skipped checks are all kept. */
export function removeDuplicateProblems(problems: readonly Problem[]): Problem[] {
  const seen = new Set<string>();
  return problems.filter((problem) => {
    if (problem.severity === 'ok' || problem.severity === 'unknown') return true;
    const id = identifyProblem(problem);
    return !seen.has(id) && seen.add(id);
  });
}

/** Orders severities from worst to best. */
export const compareSeverities = (a: Severity, b: Severity): number =>
  SEVERITIES.indexOf(b) - SEVERITIES.indexOf(a);

/** Formats a problem's message and fix as one line. */
export const formatProblem = ({ message, fix }: Problem): string =>
  fix === null ? message : `${message}; ${fix.text}`;
