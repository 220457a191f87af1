/** The entry point of `weave allow`: access rules between named workloads and hosts. */
import type { RouterFeature } from '../../lib/api/router-feature.js';
import { ROOT_DOMAIN } from '../../lib/core/domain-name.js';
import { RequestError, WeaveError } from '../../lib/core/errors.js';
import type { Ip } from '../../lib/core/ip.js';
import type { PeerName } from '../../lib/core/peer-name.js';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.js';
import { createAllowRuleRoutes } from './http-routes.js';
import type { KnownTargetsDeps } from './known-targets.js';
import { describeLostVmName } from './lost-vm-names.js';
import { registerRuleMetrics } from './metrics.js';
import { RuleCommands } from './rule-commands.js';
import { RuleDiagnostics } from './rule-diagnostics.js';
import {
  type EnforcementNetwork,
  RuleEnforcement,
  type RuleEnforcementDeps,
} from './rule-enforcement.js';
import { RuleFaultExchange } from './rule-fault-exchange.js';
import { createRuleFault, type RuleFault } from './rule-faults.js';
import { createRuleSource, listSavedRules } from './rule-source.js';
import type { AllowRulesState } from './state.js';
import { createPublisherCheck } from './target-record-trust.js';

export type { RuleEnforcement };

const CHECK_INTERVAL_MS = 500;

export interface AllowRulesConfig {
  readonly bridge: string;
  /**
   * The DNS configuration, or null if DNS is disabled. Workloads send their queries to
   * `clientPort`.
   */
  readonly dns: { readonly listen: { readonly clientPort: number } } | null;
  /**
   * Whether Kubernetes network policies are enabled (`--expect-npc`). If this or `kubernetes` is
   * set, the host is a Kubernetes node and does not enforce `weave allow` rules.
   */
  readonly expectNpc: boolean;
  readonly kubernetes: object | null;
}

export interface AllowRulesDeps
  extends RuleEnforcementDeps,
    Omit<KnownTargetsDeps, 'authority'>,
    Omit<EnforcementNetwork, 'mesh'> {
  /** The network's certificate authority, or null if the network has no password. */
  readonly authority: PolicyAuthority | null;
  /** Returns whether a host is an approved gateway for the LAN that contains an address. */
  readonly isGatewayFor: (host: PeerName, address: Ip) => boolean;
}

export interface AllowRulesFeature
  extends RouterFeature,
    Pick<RuleDiagnostics, 'describeRemoval' | 'blocksPing'> {}

/**
 * Checks that a router without a password has no saved rules, whose targets it would leave open.
 * @param resetCommand The shell command that discards this host's state.
 * @throws {WeaveError} `rules-need-password`
 */
export function assertNoSavedRules(state: AllowRulesState, resetCommand: string): void {
  if (listSavedRules(state).size === 0) return;
  throw new WeaveError(
    'rules-need-password',
    `this host has saved access rules, which need a network password, but it has none; start it with the password, or discard the rules and the rest of its state with '${resetCommand}'`,
  );
}

/** Creates the part that enforces the saved rules. Start it before any frame is forwarded. */
export function createRuleEnforcement(
  config: AllowRulesConfig,
  deps: RuleEnforcementDeps,
): RuleEnforcement {
  const { bridge, dns } = config;
  const dnsPort = dns?.listen.clientPort ?? null;
  return new RuleEnforcement({ bridge, dnsPort, exemption: exemptionReason(config) }, deps);
}

/**
 * Connects the running enforcement to DNS and to the network's rules, and serves `weave allow`.
 * Call this before the mesh starts.
 */
export function startAllowRulesFeature(deps: AllowRulesDeps): AllowRulesFeature {
  const { authority, enforcement, identities, mesh, env } = deps;
  if (authority === null) return startWithoutPassword(deps);
  const source = createRuleSource({
    ...deps,
    authority,
    domain: identities?.names.domain ?? ROOT_DOMAIN,
    onChange: () => enforcement.applySavedRules(),
  });
  const faults = new RuleFaultExchange({ ...deps, source });
  const parts = { ...deps, authority, source, faults };
  const commands = identities && new RuleCommands({ ...parts, identities });
  const diagnostics = new RuleDiagnostics(parts);

  enforcement.connect(deps);
  if (identities !== null) {
    enforcement.names.connect({
      names: identities.names,
      publishers: createPublisherCheck(parts),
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
    await enforcement.check().finally(() => faults.update());
  });

  return {
    routes: createAllowRuleRoutes({
      commands: () =>
        commands ?? refuse('names-off', 'allow rules require DNS, which is disabled on this host'),
      diagnostics,
      countConfirmations: () => mesh.membershipConfirmations().length,
    }),
    report: () => {
      const rules = diagnostics.report();
      return rules === null ? {} : { rules };
    },
    registerMetrics: (metrics) => registerRuleMetrics(metrics, enforcement.denials),
    describeRemoval: (hosts) => diagnostics.describeRemoval(hosts),
    blocksPing: (address) => diagnostics.blocksPing(address),
  };
}

/** A network without a password has no rules, but the tables of earlier rules must be deleted. */
function startWithoutPassword(deps: AllowRulesDeps): AllowRulesFeature {
  const { enforcement, env } = deps;
  enforcement.connect({ ...deps, identities: null });
  env.scheduler.every(CHECK_INTERVAL_MS, 'rules', () => enforcement.check());
  return {
    routes: createAllowRuleRoutes({
      commands: () =>
        refuse(
          'no-password',
          'access rules need a network password, because without one any machine that can connect could remove them; set the same password on all hosts, and restart their routers',
        ),
      diagnostics: { probeTargets: async () => [], explain: () => null },
      countConfirmations: () => 0,
    }),
    describeRemoval: () => [],
    blocksPing: () => false,
  };
}

function refuse(code: string, message: string): never {
  throw new RequestError(code, message, 409);
}

/**
 * Checks whether this host can enforce `weave allow` rules. Returns null if it can, or otherwise a
 * short description of why not.
 */
function exemptionReason({ expectNpc, kubernetes, dns }: AllowRulesConfig): RuleFault | null {
  if (expectNpc || kubernetes !== null) return createRuleFault('kubernetes');
  return dns === null ? createRuleFault('no-dns') : null;
}
