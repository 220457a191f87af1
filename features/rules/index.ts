/** The entry point of `weave allow`: access rules, and the closing of admins to workers. */

import { RequestError, WeaveError } from '../../lib/core/errors.js';
import { AdminGate } from './admin-gate.js';
import { describeLostVmName } from './bridge-port-tracker.js';
import { hasDns, type RulesContext } from './context.js';
import { createAllowRuleRoutes } from './http-routes.js';
import { registerRuleMetrics } from './metrics.js';
import { RuleCommands } from './rule-commands.js';
import { RuleDiagnostics } from './rule-diagnostics.js';
import { RuleEnforcement } from './rule-enforcement.js';
import { createRuleFault, RuleFaultExchange } from './rule-faults.js';
import { listSavedRules, RuleSource } from './rule-source.js';
import type { AllowRulesState } from './state.js';
import { createPublisherCheck } from './target-record-trust.js';

export { findCutConnections } from './upgrade-check.js';
export { RuleEnforcement };

const CHECK_INTERVAL_MS = 500;

/**
 * Checks that a router without a password has no saved rules, whose targets it would leave open.
 * @param resetCommand The shell command that discards this host's state.
 * @throws {WeaveError} `rules-need-password`
 */
export function assertNoSavedRules(state: AllowRulesState, resetCommand: string): void {
  if (listSavedRules(state).size === 0) return;
  throw new WeaveError(
    'rules-need-password',
    `this host has saved access rules, which need a network password, but it has none; start it with the password, or run '${resetCommand}' to discard the rules and its other state`,
  );
}

/**
 * Connects the running enforcement to DNS and to the network's rules, and serves `weave allow`.
 * Call this before the mesh starts. Returns null if the network has no password.
 */
export function startRules(
  context: RulesContext,
  enforcement: RuleEnforcement,
): RuleDiagnostics | null {
  const { authority, names, mesh, env } = context;
  enforcement.connect(context);
  if (authority === null) {
    startWithoutPassword(context, enforcement);
    return null;
  }
  const source = new RuleSource(context, authority, () => {
    enforcement.applySavedRules();
    gate.update();
  });
  const faults: RuleFaultExchange = new RuleFaultExchange(mesh, () => {
    // Other hosts must know that a node is not closed to workers.
    if (enforcement.exemption?.code === 'kubernetes' && gate.hasWorkers)
      return enforcement.exemption;
    const versionFault = source.hasUnparsableRules ? createRuleFault('version') : null;
    if (enforcement.rules.length === 0 && versionFault === null) return null;
    return enforcement.exemption ?? enforcement.enforcer?.fault ?? versionFault;
  });
  const gate = new AdminGate({ ...context, authority, enforcement, faults });
  const parts = { ...context, authority, enforcement, source, faults, gate };
  const commands = hasDns(parts) ? new RuleCommands(parts) : null;
  const diagnostics = new RuleDiagnostics(parts);

  if (names !== null) {
    enforcement.names.connect({
      names,
      publishers: createPublisherCheck(context, authority),
      records: mesh.records,
      nicknameOf: authority.nicknameOf,
      onChange: () => enforcement.rebuild(),
    });
  }
  env.health.watch(() => enforcement.names.problems);
  env.health.watch(() => enforcement.enforcer && enforcement.lostVmPorts.map(describeLostVmName));
  authority.members.subscribe(() => enforcement.rebuild());
  source.check();
  enforcement.rebuild();
  env.scheduler.every(CHECK_INTERVAL_MS, 'rules', async () => {
    source.check();
    gate.update();
    await enforcement.check().finally(() => faults.update());
  });

  context.register({
    routes: createAllowRuleRoutes({
      commands: () =>
        commands ?? refuse('names-off', 'allow rules require DNS, which is disabled on this host'),
      diagnostics,
      countConfirmations: () => mesh.membershipConfirmations().length,
    }),
    report: () => {
      const rules = diagnostics.report();
      const closedAdmins = gate.listClosedHosts().map(authority.nicknameOf).sort();
      return { closedAdmins, ...(rules && { rules }) };
    },
    registerMetrics: (metrics) => registerRuleMetrics(metrics, enforcement.denials),
  });
  return diagnostics;
}

/** A network without a password has no rules, but the tables of earlier rules must be deleted. */
function startWithoutPassword(context: RulesContext, enforcement: RuleEnforcement): void {
  context.env.scheduler.every(CHECK_INTERVAL_MS, 'rules', () => enforcement.check());
  context.register({
    routes: createAllowRuleRoutes({
      commands: () =>
        refuse(
          'no-password',
          'access rules need a network password, because without one any machine that can connect could remove them; set the same password on all hosts, and restart their routers',
        ),
      diagnostics: { probeTargets: async () => [], explain: () => null },
      countConfirmations: () => 0,
    }),
  });
}

function refuse(code: string, message: string): never {
  throw new RequestError(code, message, 409);
}
