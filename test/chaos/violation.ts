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

/** A check that is repeated until it passes, or the network has had time to settle. */
export type Check = () => Promise<Violation[]>;
