/** The entry point of `weave allow`: access rules between named workloads and hosts. */
import type { Feature } from '../../api/feature.js';
import { allowRoutes } from './routes.js';
import { RuleService, type RuleServiceDeps } from './rule-service.js';

export interface AllowRulesConfig {
  readonly bridge: string;
  /** The port to which workloads send DNS queries, or null if the name service is disabled. */
  readonly dnsPort: number | null;
  /** Whether this host is a Kubernetes node, where network policies apply instead. */
  readonly isKubernetesNode: boolean;
}

/**
 * The feature starts in two phases. `start` closes the protected ports before any frame is
 * forwarded, and `connect` opens them by name once the name service and the mesh exist.
 */
export interface AllowRules extends Feature, Pick<RuleService, 'start' | 'connect' | 'admit'> {
  stop(): Promise<void>;
}

export function createAllowRules(config: AllowRulesConfig, deps: RuleServiceDeps): AllowRules {
  const { bridge, dnsPort } = config;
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
function exemptionOf({ isKubernetesNode, dnsPort }: AllowRulesConfig): string | null {
  if (isKubernetesNode) return 'a node of Kubernetes';
  return dnsPort === null ? 'its name service is off' : null;
}
