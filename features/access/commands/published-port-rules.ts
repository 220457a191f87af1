/**
 * Says what the rules do with the clients of a published port. It also ends the rule
 * `any TARGET:PORTS`, which earlier releases stored for a publication.
 */
import type { AllowRuleChangeRequest } from '../../../lib/api/allow-and-route-endpoints.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import type { AccessContext } from '../context.ts';
import type { Enforcement } from '../enforcement.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import {
  excludePorts,
  hasPublicSource,
  sharePorts,
  toRulePorts,
} from '../rules/published-ports.ts';
import {
  type AllowRule,
  ANY_SOURCE_KEYWORD,
  formatCanonicalRule,
  formatRuleFileLine,
} from '../rules/rule.ts';

type Ports = ReturnType<AccessContext['listPublications']>[number]['target']['ports'];

/** Whether all public clients may reach all of the ports, some may reach some, or none any. */
type PortAccess = 'open' | 'narrowed' | 'closed';

interface RuleChanger {
  change(request: AllowRuleChangeRequest): Promise<unknown>;
}

/** Returns the rule that opens a target's ports to every source. */
export const toOpeningRule = (to: string, ports: Ports): AllowRule => ({
  from: ANY_SOURCE_KEYWORD,
  to,
  ports: toRulePorts(ports),
});

export function judgePorts(evaluator: RuleEvaluator, address: Ip, ports: Ports): PortAccess {
  if (evaluator.deniesAll) return 'closed';
  const identity = evaluator.identityAt(address);
  if (evaluator.targetsOf(identity).length === 0) return 'open';
  const wanted = toRulePorts(ports);
  const rules = evaluator.rulesOf(identity).filter((rule) => sharePorts(wanted, rule.ports));
  const open = [
    ...rules.filter(({ from }) => from === ANY_SOURCE_KEYWORD),
    ...evaluator.publishedPortsOf(identity).filter((each) => each.address === address),
  ].flatMap((each) => (sharePorts(wanted, each.ports) ? [each.ports] : []));
  if (excludePorts(wanted, open).length === 0) return 'open';
  return open.length > 0 || rules.some(hasPublicSource) ? 'narrowed' : 'closed';
}

/** Lists the rules that are stored for publications, and that give way to a user's rule. */
export function listYieldingRules(rule: AllowRule, context: AccessContext): AllowRule[] {
  if (rule.from === ANY_SOURCE_KEYWORD || rule.ports === null) return [];
  return context
    .listPublications()
    .filter(({ ruleTarget }) => ruleTarget === rule.to)
    .filter(({ target }) => sharePorts(toRulePorts(target.ports), rule.ports))
    .map(({ target }) => toOpeningRule(rule.to, target.ports));
}

export class PublishedPortRules {
  readonly #enforcement: Enforcement;
  readonly #commands: RuleChanger;
  readonly #domain: string;

  constructor(enforcement: Enforcement, commands: RuleChanger, domain: string) {
    this.#enforcement = enforcement;
    this.#commands = commands;
    this.#domain = domain;
  }

  judge(address: Ip, ports: Ports): PortAccess {
    const { names, rules } = this.#enforcement;
    if (rules.length === 0) return 'open';
    return judgePorts(names.createEvaluator(rules, 'predict'), address, ports);
  }

  /** Resolves once this host's tables admit the clients of the current publications. */
  commit(): Promise<void> {
    return this.#enforcement.commit();
  }

  /** Returns whether the rule `any TARGET:PORTS` exists. */
  has(target: string, ports: Ports): boolean {
    const text = formatCanonicalRule(toOpeningRule(target, ports));
    return this.#enforcement.rules.some((each) => formatCanonicalRule(each) === text);
  }

  /** Removes `any TARGET:PORTS`. Returns that text, or null if there is no such rule. */
  async remove(target: string, ports: Ports): Promise<string | null> {
    if (!this.has(target, ports)) return null;
    const line = formatRuleFileLine(toOpeningRule(target, ports), this.#domain);
    const [from, to] = line.split(' ') as [string, string];
    await this.#commands.change({ from, to, action: 'remove' });
    return line;
  }
}
