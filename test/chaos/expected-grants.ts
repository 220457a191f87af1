/** Derives from the model which names a worker may run. See "Grants" in docs/access.md. */
import {
  type Host,
  hostById,
  isAdmin,
  listRunningNames,
  type Model,
  members,
  namesIn,
  reachableFrom,
  workloadsOn,
} from './model.ts';

/** Returns whether a host is protected as an admin, which a demoted one is until it loses `*`. */
export const countsAsAdmin = (host: Host): boolean => isAdmin(host) || host.isDemoted;

/** Returns whether a host may use every address, and connect to the admins. */
export const isTrusted = (host: Host): boolean => countsAsAdmin(host) || host.hasFullGrant;

/** Returns whether a host can run only the names that it was granted one by one. */
export const needsGrants = (host: Host): boolean =>
  host.role === 'worker' && !isTrusted(host) && !host.hasTokenGrants;

export const isGranted = ({ id }: Host, name: string, { ruleSet }: Host): boolean =>
  ruleSet.grants.some((grant) => grant.host === id && grant.name === name);

/** Returns whether a host lacks the grant for a workload's name, as far as `judge` knows. */
function lacksGrant(model: Model, host: Host, name: string, judge: Host): boolean {
  if (!needsGrants(host) || isGranted(host, name, judge)) return false;
  // An admin's names stay guarded while it is absent.
  const reachable = reachableFrom(model, judge);
  const namesOf = (admin: Host): readonly string[] =>
    reachable.includes(admin) ? listRunningNames(model, admin) : (judge.heardNames[admin.id] ?? []);
  return (
    namesIn(judge.ruleSet.rules).includes(name) ||
    members(model).some((admin) => countsAsAdmin(admin) && namesOf(admin).includes(name))
  );
}

/** Returns whether `judge` ignores a name of a host's workload. Only the other hosts do that. */
export const isNameRefused = (model: Model, host: Host, name: string, judge: Host): boolean =>
  host !== judge && lacksGrant(model, host, name, judge);

/**
 * Runs a change that withdraws a worker's grants, and records the workloads that this cuts off. A
 * name that was never granted is only ignored, and so is the name that a VM chooses for itself.
 */
export function recordWithdrawal(model: Model, host: Host, admin: Host, change: () => void): void {
  const accepted = namesIn(admin.ruleSet.rules).filter(
    (name) => !lacksGrant(model, host, name, admin),
  );
  change();
  for (const workload of workloadsOn(model, host).filter(({ kind }) => kind === 'namespace')) {
    const added = workload.names
      .filter((name) => accepted.includes(name) && lacksGrant(model, host, name, admin))
      .flatMap((name) => members(model).map(({ id }) => ({ name, judge: id })));
    workload.withdrawn = [...(workload.withdrawn ?? []), ...added];
  }
}

/** Runs the addition of a rule, which cuts off the workloads whose grants were withdrawn before. */
export function recordEarlierWithdrawals(model: Model, admin: Host, addRule: () => void): void {
  const accepted = (admin.ruleSet.withdrawnGrants ?? [])
    .map(({ host, name }) => ({ host: hostById(model, host), name }))
    .filter(({ host, name }) => !lacksGrant(model, host, name, admin));
  addRule();
  for (const { host, name } of accepted) {
    if (!lacksGrant(model, host, name, admin)) continue;
    const added = members(model).map(({ id }) => ({ name, judge: id }));
    for (const workload of workloadsOn(model, host)) {
      if (workload.kind === 'namespace' && workload.names.includes(name))
        workload.withdrawn = [...(workload.withdrawn ?? []), ...added];
    }
  }
}

/** Forgets the withdrawals that no longer cut a workload off. */
export function endWithdrawals(
  model: Model,
  hasEnded: (entry: { name: string; judge: string }) => boolean,
): void {
  for (const workload of model.workloads) {
    workload.withdrawn &&= workload.withdrawn.filter((entry) => !hasEnded(entry));
  }
}

/** Returns the names that a host runs without the grant that they need. */
export const listMissingGrants = (model: Model, host: Host): string[] =>
  listRunningNames(model, host).filter((name) => lacksGrant(model, host, name, host));

/** Returns whether a host lacks the grant for a stopped VM's name, which a rule keeps reserved. */
export const reservesUngrantedName = (model: Model, host: Host): boolean =>
  workloadsOn(model, host)
    .filter(({ kind, isRunning }) => kind === 'vm' && !isRunning)
    .flatMap(({ names }) => names)
    .filter((name) => host.ruleSet.rules.some(({ to }) => to === name))
    .some((name) => lacksGrant(model, host, name, host));
