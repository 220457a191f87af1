/** The entry point of `weave allow` and `weave grant`, and of the closing of admins to workers. */

import type { ChangeConfirmations } from '../../lib/api/allow-and-route-endpoints.ts';
import { RequestError, WeaveError } from '../../lib/core/errors.ts';
import { ChangeConfirmer } from './commands/change-confirmer.ts';
import { PublishedPortRules } from './commands/published-port-rules.ts';
import { RuleCommands } from './commands/rule-commands.ts';
import { type AccessContext, hasDns } from './context.ts';
import { Enforcement } from './enforcement.ts';
import { RuleDiagnostics } from './explain/rule-diagnostics.ts';
import { AdminGate } from './guards/admin-gate.ts';
import { GrantService } from './guards/grant-service.ts';
import { createOtherDnsGuard } from './guards/other-dns-guard.ts';
import { createAllowRuleRoutes, createGrantRoutes } from './http-routes.ts';
import { registerRuleMetrics } from './metrics.ts';
import { createPublisherCheck } from './names/target-record-trust.ts';
import { createRuleFault, RuleFaultExchange } from './rules/rule-faults.ts';
import { listSavedRules, RuleSource } from './rules/rule-source.ts';
import type { AccessState } from './state.ts';
import { describeLostVmName } from './tables/bridge-port-tracker.ts';

export { findCutConnections } from './upgrade-check.ts';
export { Enforcement };

const CHECK_INTERVAL_MS = 1000;

/**
 * Checks that a router without a password has no saved rules, whose targets it would leave open.
 * @param resetCommand The shell command that discards this host's state.
 * @throws {WeaveError} `rules-need-password`
 */
export function assertNoSavedRules(state: AccessState, resetCommand: string): void {
  if (listSavedRules(state).size === 0) return;
  throw new WeaveError(
    'rules-need-password',
    `this host has saved access rules, which need a network password, but it has none; start it with the password, or run '${resetCommand}' to discard the rules and its other state`,
  );
}

/**
 * Connects the running enforcement to DNS and to the network's rules and grants, and serves their
 * commands. Call this before the mesh starts, so that no frame passes unchecked. The results are
 * null without a password, and grants do not apply on Kubernetes, where every node is an admin.
 */
export function startAccess(
  context: AccessContext,
  enforcement: Enforcement,
): {
  readonly rules: RuleDiagnostics | null;
  readonly grants: GrantService | null;
  readonly portRules: PublishedPortRules | null;
} {
  const { authority, config, names, mesh, sleeve, env } = context;
  if (authority === null) {
    startWithoutPassword(context, enforcement);
    return { rules: null, grants: null, portRules: null };
  }
  const source = new RuleSource(context, authority, () => enforcement.applySavedRules());
  const grants =
    config.kubernetes === null ? new GrantService({ ...context, enforcement }, authority) : null;
  const faults: RuleFaultExchange = new RuleFaultExchange(mesh, () => {
    // Other hosts must know that a node is not closed to workers.
    if (enforcement.exemption?.code === 'kubernetes' && gate.hasWorkers)
      return enforcement.exemption;
    const versionFault = source.hasUnparsableRules ? createRuleFault('version') : null;
    if (enforcement.rules.length === 0 && versionFault === null) return null;
    return enforcement.fault ?? versionFault;
  });
  const gate = new AdminGate({ ...context, authority, enforcement, faults });
  const parts = { ...context, authority, enforcement, source, faults, gate, grants };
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
  env.health.watch(() => enforcement.tables && enforcement.lostVmPorts.map(describeLostVmName));
  sleeve.onWorkerRefused = (packet) => enforcement.handleWorkerRefused(packet);
  enforcement.connect(context, { source, grants, gate });
  names?.server.redirector.setGuard(createOtherDnsGuard(context, enforcement, gate));
  env.scheduler.every(CHECK_INTERVAL_MS, 'rules', () => {
    enforcement.check();
    faults.update();
  });

  context.register({ routes: createGrantRoutes(grants, names?.domain ?? '') });
  context.register({
    routes: createAllowRuleRoutes({
      commands: () =>
        commands ?? refuse('names-off', 'allow rules require DNS, which is disabled on this host'),
      diagnostics,
      confirm: createConfirmation(context, () => faults.update()),
    }),
    report: () => {
      const rules = diagnostics.report();
      const closedAdmins = gate.listClosedHosts().map(authority.nicknameOf).sort();
      return { closedAdmins, ...(rules && { rules }) };
    },
    registerMetrics: (metrics) => registerRuleMetrics(metrics, enforcement.denials),
  });
  const portRules =
    commands && names && new PublishedPortRules(enforcement, commands, names.domain);
  return { rules: diagnostics, grants, portRules };
}

/** A network without a password has no rules, but the tables of earlier rules must be deleted. */
function startWithoutPassword(context: AccessContext, enforcement: Enforcement): void {
  enforcement.connect(context, null);
  context.register({ routes: createGrantRoutes(null, '') });
  context.register({
    routes: createAllowRuleRoutes({
      commands: () =>
        refuse(
          'no-password',
          'access rules need a network password, because without one any machine that can connect could remove them; set the same password on all hosts, and restart their routers',
        ),
      diagnostics: { probeTargets: async () => [], explain: () => null },
      confirm: createConfirmation(context, () => {}),
    }),
  });
}

function createConfirmation(context: AccessContext, publishFault: () => void) {
  const { mesh } = context;
  const confirmer = new ChangeConfirmer(context, publishFault);
  return async (): Promise<ChangeConfirmations> => {
    const hosts = await confirmer.confirm();
    const unconfirmed = hosts.flatMap((host) => mesh.findPeer(host)?.nickname ?? []).sort();
    return { count: mesh.membershipConfirmations().length, unconfirmed };
  };
}

function refuse(code: string, message: string): never {
  throw new RequestError(code, message, 409);
}
