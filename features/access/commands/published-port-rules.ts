/** Tells `weave publish` what the rules do with a port's clients, and manages the rule that it adds. */
import { NON_PUBLIC_NETWORKS } from '../../../host/firewall/ruleset-input.js';
import type { AllowRuleChangeRequest } from '../../../lib/api/allow-and-route-endpoints.js';
import { cidrContains, type Ip, isPrivateAddress, parseCidr } from '../../../lib/core/ip.js';
import type { AccessContext } from '../context.js';
import type { Enforcement } from '../enforcement.js';
import {
  type AllowRule,
  ANY_SOURCE_KEYWORD,
  formatCanonicalRule,
  formatRuleFileLine,
  parseEndpointCidr,
} from '../rules/rule.js';

type Ports = ReturnType<AccessContext['listPublications']>[number]['target']['ports'];

interface RuleChanger {
  change(request: AllowRuleChangeRequest): Promise<unknown>;
}

const toRule = (to: string, { protocol, first, last }: Ports): AllowRule => ({
  from: ANY_SOURCE_KEYWORD,
  to,
  ports: { protocol: protocol === 'tcp' ? 'TCP' : 'UDP', first, last },
});

/** Returns whether both rules name ports, and share one of them. */
const sharePorts = ({ ports: a }: AllowRule, { ports: b }: AllowRule): boolean =>
  a !== null && b !== null && a.protocol === b.protocol && a.first <= b.last && b.first <= a.last;

function hasPublicSource({ from }: AllowRule): boolean {
  const network = parseEndpointCidr(from);
  if (network === null) return from === ANY_SOURCE_KEYWORD;
  const isSpecial = (text: string): boolean => cidrContains(parseCidr(text), network.address);
  return !isPrivateAddress(network.address) && !NON_PUBLIC_NETWORKS.some(isSpecial);
}

/** Lists the rules that publications have added, and that give way to a user's rule for the port. */
export function listYieldingRules(rule: AllowRule, context: AccessContext): AllowRule[] {
  if (rule.from === ANY_SOURCE_KEYWORD) return [];
  return context
    .listPublications()
    .flatMap(({ ruleTarget, target }) =>
      ruleTarget === rule.to ? toRule(rule.to, target.ports) : [],
    )
    .filter((added) => sharePorts(added, rule));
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

  /**
   * Returns `open` if every client may reach all of the ports, and `narrowed` if some may. Otherwise
   * returns `denied` if a rule names one of the ports, and `closed` if none does.
   */
  judge(address: Ip, ports: Ports): 'open' | 'narrowed' | 'denied' | 'closed' {
    const { names, rules: all } = this.#enforcement;
    if (all.length === 0) return 'open';
    const evaluator = names.createEvaluator(all, 'predict');
    if (evaluator.deniesAll) return 'denied';
    const targets = evaluator.targetsOf(evaluator.identityAt(address));
    const rules = all.filter(({ to }) => targets.includes(to));
    const wanted = toRule('', ports);
    const relevant = rules.filter((rule) => rule.ports === null || sharePorts(rule, wanted));
    const opensAll = ({ from, ports: own }: AllowRule): boolean =>
      from === ANY_SOURCE_KEYWORD &&
      (own === null || (own.first <= ports.first && ports.last <= own.last));
    if (rules.length === 0 || relevant.some(opensAll)) return 'open';
    if (relevant.some(hasPublicSource)) return 'narrowed';
    return relevant.some((rule) => rule.ports !== null) ? 'denied' : 'closed';
  }

  /** Adds or removes `any TARGET:PORTS`. Returns that text, or null if nothing had to change. */
  async change(target: string, ports: Ports, action: 'add' | 'remove'): Promise<string | null> {
    const rule = toRule(target, ports);
    const text = formatCanonicalRule(rule);
    const exists = this.#enforcement.rules.some((each) => formatCanonicalRule(each) === text);
    if (exists === (action === 'add')) return null;
    const line = formatRuleFileLine(rule, this.#domain);
    const [from, to] = line.split(' ') as [string, string];
    await this.#commands.change({ from, to, action });
    return line;
  }
}
