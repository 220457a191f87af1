/** Decides whether other hosts would lose control of their network together with this host. */
import type { MemberRole } from '../api/status-report.ts';

export interface OtherMember {
  readonly role: MemberRole;
  /** Whether the host has announced that it has left, although it still has a certificate. */
  readonly hasLeft: boolean;
}

/** Returns whether this host is the only admin of a network that has other members. */
export function isOnlyAdmin(ownRole: MemberRole, others: readonly OtherMember[]): boolean {
  const remaining = others.filter(({ hasLeft }) => !hasLeft);
  return (
    ownRole === 'admin' && remaining.length > 0 && remaining.every(({ role }) => role === 'worker')
  );
}
