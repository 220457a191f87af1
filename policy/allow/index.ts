/** The entry point of `weave allow`: access rules between named workloads and hosts. */
import type { RouterFeature } from '../../api/feature.js';
import { createAllowRuleRoutes } from './routes.js';
import { RuleService, type RuleServiceDeps } from './rule-service.js';

export interface AllowRulesConfig {
  readonly bridge: string;
  /**
   * The DNS configuration, or null if DNS is disabled. Workloads send their queries to
   * `clientPort`.
   */
  readonly dns: { readonly listen: { readonly clientPort: number } } | null;
  /**
   * If `expectNpc` or `kubernetes` is set, this host is a Kubernetes node and uses network policies
   * instead.
   */
  readonly expectNpc: boolean;
  readonly kubernetes: object | null;
}

/**
 * The `weave allow` feature, which starts in two phases. `start` blocks the bridge ports before any
 * frame is forwarded. `connect` unblocks them, subject to the rules, once the name service and the
 * mesh are available.
 */
export interface AllowRules
  extends RouterFeature,
    Pick<RuleService, 'start' | 'connect' | 'admit'> {
  stop(): Promise<void>;
}

export function createAllowRules(config: AllowRulesConfig, deps: RuleServiceDeps): AllowRules {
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
    stop: () => service.stop(),
  };
}

/** Returns the reason why this host cannot enforce rules, or null if it can. */
function exemptionReason({ expectNpc, kubernetes, dns }: AllowRulesConfig): string | null {
  if (expectNpc || kubernetes !== null) return 'Kubernetes node';
  return dns === null ? 'DNS is disabled' : null;
}
