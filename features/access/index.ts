/** The entry point of `weave allow` and `weave grant`, and of the closing of admins to workers. */

import type { ChangeConfirmations } from '../../lib/api/allow-and-route-endpoints.ts';
import { ROOT_DOMAIN } from '../../lib/core/domain-name.ts';
import { RequestError, WeaveError } from '../../lib/core/errors.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.ts';
import { ChangeConfirmer } from './commands/change-confirmer.ts';
import { RuleCommands } from './commands/rule-commands.ts';
import { type AccessContext, hasDns } from './context.ts';
import { Enforcement } from './enforcement.ts';
import type { CommandContext } from './explain/known-targets.ts';
import { RuleDiagnostics } from './explain/rule-diagnostics.ts';
import {
  listBlockedPings,
  listRemovalWarnings,
  mapPublishedPortRules,
} from './explain/shared-facts.ts';
import { AdminGate } from './guards/admin-gate.ts';
import { GrantService } from './guards/grant-service.ts';
import { createOtherDnsGuard } from './guards/other-dns-guard.ts';
import { createAllowRuleRoutes, createGrantRoutes } from './http-routes.ts';
import { registerRuleMetrics } from './metrics.ts';
import {
  describeLostVmName,
  forgetRecoveredVmPorts,
  listLostVmPorts,
} from './names/bridge-ports.ts';
import { createNameFacts } from './names/name-facts.ts';
import { NoticeExchange } from './names/rule-name-notices.ts';
import { createRuleFault, RuleFaultExchange } from './rules/rule-faults.ts';
import { RuleSource } from './rules/rule-source.ts';
import { listEnforcedRules } from './rules/saved-rules.ts';
import type { AccessState } from './state.ts';

export { findCutConnections } from './upgrade-check.ts';
export { Enforcement };

/**
 * Checks that a router without a password has no saved rules, whose targets it would leave open.
 * @param resetCommand The shell command that discards this host's state.
 * @throws {WeaveError} `rules-need-password`
 */
export function assertNoSavedRules(state: AccessState, resetCommand: string): void {
  if (listEnforcedRules(state.signedRules).size === 0) return;
  throw new WeaveError(
    'rules-need-password',
    `this host has saved access rules, which need a network password, but it has none; start it with the password, or run '${resetCommand}' to discard the rules and its other state`,
  );
}

/**
 * Connects the running enforcement to DNS and to the network's rules and grants, and serves their
 * commands. Call this before the mesh starts, so that no frame passes unchecked.
 */
export function startAccess(context: AccessContext, enforcement: Enforcement): void {
  const { authority, names, env } = context;
  env.health.watch(() =>
    enforcement.keepsOrphanedTables && context.hasWaitedForPeers()
      ? OPERATION_FAILED.create(
          'rules',
          "this host has no saved access rules and has not heard from every member, so the previous router's rules still apply and may block new workloads",
          "connect this host to the other members, or replace those rules with 'weave allow'",
        )
      : null,
  );
  if (authority === null) {
    startWithoutPassword(context, enforcement);
    return;
  }
  const parts = connectRules(context, authority, enforcement);
  const commands = hasDns(parts) ? new RuleCommands(parts) : null;
  const diagnostics = new RuleDiagnostics(parts);
  followFindings(parts);
  context.register({ routes: createGrantRoutes(parts.grants, names?.domain ?? '') });
  context.register({
    routes: createAllowRuleRoutes({
      commands: () =>
        commands ?? refuse('names-off', 'allow rules require DNS, which is disabled on this host'),
      diagnostics,
      confirm: createConfirmation(context),
    }),
    report: () => {
      const rules = diagnostics.report();
      const closedAdmins = parts.gate.listClosedHosts().map(authority.nicknameOf).sort();
      return { closedAdmins, ...(rules && { rules }) };
    },
    registerMetrics: (metrics) => registerRuleMetrics(metrics, enforcement.denials),
  });
}

/** Builds the steps of a rule's way in order, and provides the facts that follow from them. */
export function connectRules(
  context: AccessContext,
  authority: PolicyAuthority,
  enforcement: Enforcement,
) {
  const { config, mesh, facts, scope, env, localPeer } = context;
  const source = new RuleSource(context, authority);
  // Grants do not apply on Kubernetes, where every node is an admin.
  const grants =
    config.kubernetes === null ? new GrantService({ ...context, enforcement }, authority) : null;
  const notices = new NoticeExchange(mesh.records, localPeer);
  enforcement.connect({
    arrival: () => source.arrival.value,
    guardedAddresses: grants ? () => grants.addresses : undefined,
    ...(hasDns(context) && {
      named: { context, facts: createNameFacts(context, authority), notices: notices.received },
    }),
  });
  const faults: RuleFaultExchange = new RuleFaultExchange(mesh, () => {
    // Other hosts must know that a node is not closed to workers.
    if (enforcement.exemption?.code === 'kubernetes' && gate.hasWorkers)
      return enforcement.exemption;
    const versionFault = source.hasUnparsableRules ? createRuleFault('version') : null;
    if (enforcement.rules.restricting.length === 0 && versionFault === null) return null;
    return enforcement.fault ?? versionFault;
  });
  const gate = new AdminGate({ ...context, authority, enforcement, faults });
  // The grants' guard is needed from the first worker without `*`, and the gate from the first worker.
  const countNeededGuards = (): number =>
    Number(authority.members.grants.byWorker.size > 0) + Number(gate.hasWorkers);
  let activeGuards = 0;
  // The data plane stays safe with the tables before and after each write.
  const guards = enforcement.plan.guard(() => {
    if (scope.isStopping) return;
    const versions = enforcement.versionsInKernel;
    grants?.guard(versions.map(({ guardedAddresses }) => guardedAddresses));
    gate.guard(versions.map(({ protectedTargets }) => protectedTargets));
    activeGuards = countNeededGuards();
  });
  // That worker's link could precede the guards' next turn.
  authority.members.subscribe(() => {
    if (activeGuards < 2 && countNeededGuards() > activeGuards) guards.catchUp();
  });
  context.names?.server.redirector.setGuard(
    createOtherDnsGuard(context, enforcement.dnsAdmission, gate, guards),
  );
  env.scheduler.follow('the records about access rules', () => {
    if (scope.isStopping) return;
    notices.publish(enforcement.names.notices);
    faults.publish();
  });

  const parts = { ...context, authority, enforcement, source, faults, gate, grants };
  if (grants !== null) facts.ownGrants.provide(() => grants.listOwnGrants());
  if (hasDns(parts)) facts.publishedPortRules.provide(() => mapPublishedPortRules(parts));
  facts.blockedPings.provide(() => listBlockedPings(parts));
  facts.removalWarnings.provide(() => listRemovalWarnings(parts));
  return parts;
}

/** Keeps the problems and the list of denied connections up to date. */
function followFindings(context: CommandContext): void {
  const { enforcement, sleeve, workloads, env } = context;
  const { names, blockedFlows } = enforcement;
  const domain = context.names?.domain ?? ROOT_DOMAIN;
  env.health.watch(() => names.problems);
  env.health.watch(() =>
    enforcement.isEnforcing ? listLostVmPorts(context).map(describeLostVmName) : null,
  );
  env.scheduler.follow('the VMs with lost names', () => forgetRecoveredVmPorts(context));
  workloads.subscribe({
    handleContainer: ({ kind, id }) => kind === 'destroyed' && names.forgetContainer(id),
  });
  sleeve.onWorkerRefused = (packet) =>
    blockedFlows.handleWorkerRefused(packet, names.enforced, domain, env.clock.nowMs());
  env.scheduler.follow('the denied connections', () => {
    blockedFlows.handleRules(enforcement.rules, domain);
    if (enforcement.isEnforcing) blockedFlows.handleNames(names.enforced, env.clock.nowMs());
  });
}

/** A network without a password has no rules, but the tables of earlier rules must be deleted. */
function startWithoutPassword(context: AccessContext, enforcement: Enforcement): void {
  enforcement.connect({ arrival: () => (context.hasWaitedForPeers() ? 'complete' : 'pending') });
  context.register({ routes: createGrantRoutes(null, '') });
  context.register({
    routes: createAllowRuleRoutes({
      commands: () =>
        refuse(
          'no-password',
          'access rules need a network password, because without one any machine that can connect could remove them; set the same password on all hosts, and restart their routers',
        ),
      diagnostics: { probeTargets: async () => [], explain: () => null },
      confirm: createConfirmation(context),
    }),
  });
}

function createConfirmation(context: AccessContext) {
  const { mesh } = context;
  const confirmer = new ChangeConfirmer(context);
  return async (): Promise<ChangeConfirmations> => {
    const hosts = await confirmer.confirm();
    const unconfirmed = hosts.flatMap((host) => mesh.findPeer(host)?.nickname ?? []).sort();
    return { count: mesh.membershipConfirmations().length, unconfirmed };
  };
}

function refuse(code: string, message: string): never {
  throw new RequestError(code, message, 409);
}
