/** Defines the results of checks, which all modes share. */
import { SAFETY_VIOLATION } from '../support/safety.ts';

/** The result of a check that failed. */
export interface Violation {
  /** The kind of violation. A reduced scenario must end in the same kind. */
  readonly kind: string;
  /** What the violation concerns, such as a pair of machines. */
  readonly subject: string;
  readonly detail: string;
}

export const violation = (kind: string, subject: string, detail: string): Violation => ({
  kind,
  subject,
  detail,
});

/** A check that can be repeated until the network has settled (settle.ts). */
export type Check = () => Promise<Violation[]>;

/** Matches the output of a command that has crashed. */
export const STACK_TRACE = /^\s+at .*\.[jt]s:\d+/m;

/** The kinds of violation that a retry must not excuse, without any suffix after a colon. */
const SAFETY_KINDS: ReadonlySet<string> = new Set([
  // Traffic took a forbidden path.
  ...['leak', 'connects', 'wrong-source', 'breach', 'not-blocked', 'policy-bypassed'],
  // A resource was never released.
  ...['address-leak', 'range-leak', 'port-leak', 'link-leak', 'name-leak', 'lease-leak'],
  // Two machines have or answer one address.
  ...['duplicate-address', 'wrong-machine', 'wrong-receiver'],
  // A program has died or hangs.
  ...['command-crashes', 'router-crashed', 'router-silent'],
]);

/** Returns the line that stops the test runner from retrying, if a violation calls for it. */
export function formatSafetyNotice(violations: readonly Violation[]): string[] {
  const kinds = violations
    .filter(
      ({ kind, detail }) => SAFETY_KINDS.has(kind.replace(/:.*/, '')) || STACK_TRACE.test(detail),
    )
    .map(({ kind }) => kind);
  return kinds.length === 0 ? [] : [`${SAFETY_VIOLATION}: ${[...new Set(kinds)].join(', ')}`];
}
