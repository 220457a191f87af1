/** The entry point of `weave allow`: access rules between named workloads and hosts. */
import type { RouterFeature } from '../../api/feature.js';
import { WeaveError } from '../../core/errors.js';
import { createAllowRuleRoutes } from './routes.js';
import { createRuleFault, type RuleFault } from './rule-faults.js';
import { RuleService, type RuleServiceDeps } from './rule-service.js';
import { listSavedRules } from './rule-source.js';
import type { AllowRulesState } from './state.js';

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

/**
 * The router feature that enforces `weave allow` rules. It starts in two phases. Call `start`
 * before any frame is forwarded, so that traffic to workloads is blocked initially. Call `connect`
 * once DNS and the mesh are available, so that the traffic which the rules permit can flow.
 */
export interface AllowRulesFeature
  extends RouterFeature,
    Pick<RuleService, 'start' | 'connect' | 'admit' | 'describeRemoval'> {
  stop(): Promise<void>;
}

/**
 * Checks that a router without a password has no saved rules, whose targets it would leave open.
 * @throws {WeaveError} `rules-need-password`
 */
export function assertNoSavedRules(state: AllowRulesState): void {
  if (listSavedRules(state).size === 0) return;
  throw new WeaveError(
    'rules-need-password',
    "this host has saved access rules, which need a network password, but it has none; start it with the password, or discard the rules and the rest of its state with 'weave reset --force'",
  );
}

export function createAllowRulesFeature(
  config: AllowRulesConfig,
  deps: RuleServiceDeps,
): AllowRulesFeature {
  const { bridge, dns } = config;
  const dnsPort = dns?.listen.clientPort ?? null;
  const service = new RuleService({ bridge, dnsPort, exemption: exemptionReason(config) }, deps);
  return {
    routes: createAllowRuleRoutes(service),
    report: () => {
      const rules = service.report();
      return rules === null ? {} : { extras: { Rules: rules } };
    },
    start: () => service.start(),
    connect: (...args) => service.connect(...args),
    admit: (id) => service.admit(id),
    describeRemoval: (hosts) => service.describeRemoval(hosts),
    stop: () => service.stop(),
  };
}

/**
 * Checks whether this host can enforce `weave allow` rules. Returns null if it can, or otherwise a
 * short description of why not.
 */
function exemptionReason({ expectNpc, kubernetes, dns }: AllowRulesConfig): RuleFault | null {
  if (expectNpc || kubernetes !== null) return createRuleFault('kubernetes');
  return dns === null ? createRuleFault('no-dns') : null;
}
