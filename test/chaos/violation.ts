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
