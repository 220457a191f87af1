/** Limits the number of active policy entries, so that a rotation's snapshot can hold them all. */
import { RequestError } from '../../lib/core/errors.ts';
import { holderOfGrant } from './grants.ts';
import type { PolicyChange } from './membership-types.ts';
import type { MembershipView } from './membership-view.ts';
import { formatPolicyKey } from './trust-store.ts';

/** Maximum total of active rules, route approvals and grants, so that they fit in a snapshot. */
export const MAX_POLICIES = 2_000;
/** The part of MAX_POLICIES that is not reserved for rules and the grants that they need. */
const MAX_POLICIES_BESIDE_RULES = 1_500;

/** The grants of former members do not count, because a rotation drops them. */
export function assertPoliciesFit(
  members: MembershipView,
  entries: readonly PolicyChange[],
  isForRule = false,
): void {
  if (!entries.some(({ isActive }) => isActive)) return;
  // The smaller limit is far away in most networks, which then need not count their entries.
  if (members.store.policies.size + entries.length <= MAX_POLICIES_BESIDE_RULES) return;
  const counted = [...members.store.policies.values()].filter(
    (entry) => entry.type !== 'grant' || members.grants.byHolder.has(holderOfGrant(entry)),
  );
  const after = new Map([...counted, ...entries].map((entry) => [formatPolicyKey(entry), entry]));
  const active = [...after.values()].filter(({ isActive }) => isActive);
  const others = 'routes, grants, publications and placed services';
  const refuse = (limit: string) =>
    new RequestError(
      'membership-full',
      `the network has reached the limit of ${limit}; remove some first`,
      409,
    );
  if (active.length > MAX_POLICIES) throw refuse(`${MAX_POLICIES} rules, ${others}`);
  const isOther = ({ type, isActive }: PolicyChange): boolean => isActive && type !== 'rule';
  const mayUseReserve = isForRule || !entries.some(isOther);
  if (!mayUseReserve && active.filter(isOther).length > MAX_POLICIES_BESIDE_RULES)
    throw refuse(`${MAX_POLICIES_BESIDE_RULES} ${others}`);
}
