/** The entry point of `weave allow`: access rules between named workloads and hosts. */
import type { Feature } from '../../api/feature.js';
import { allowRoutes } from './routes.js';
import { RuleService, type RuleServiceDeps } from './rule-service.js';

export interface AllowRulesConfig {
  readonly bridge: string;
  /** The name service, or null if it is disabled. Workloads send DNS queries to `clientPort`. */
  readonly dns: { readonly listen: { readonly clientPort: number } } | null;
  /** Either of these marks a Kubernetes node, where network policies apply instead. */
  readonly expectNpc: boolean;
  readonly kubernetes: object | null;
}

/**
 * The feature starts in two phases. `start` closes the protected ports before any frame is
 * forwarded, and `connect` opens them by name once the name service and the mesh exist.
 */
export interface AllowRules extends Feature, Pick<RuleService, 'start' | 'connect' | 'admit'> {
  stop(): Promise<void>;
}

export function createAllowRules(config: AllowRulesConfig, deps: RuleServiceDeps): AllowRules {
  const { bridge, dns } = config;
  const dnsPort = dns?.listen.clientPort ?? null;
  const service = new RuleService({ bridge, dnsPort, exemption: exemptionOf(config) }, deps);
  return {
    routes: allowRoutes(service),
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
function exemptionOf({ expectNpc, kubernetes, dns }: AllowRulesConfig): string | null {
  if (expectNpc || kubernetes !== null) return 'a node of Kubernetes';
  return dns === null ? 'its name service is off' : null;
}
