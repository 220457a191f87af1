/**
 * Decides where the router's policy routing rules stand among those of other programs.
 *
 *   1. our rules that match only our own marks
 *   2. other programs' rules for some traffic
 *   3. our rules for the overlay's destinations: its subnets, containers and routed LANs
 *   4. other programs' rules for all traffic, such as those of Tailscale and wg-quick
 *   5. our rules that stand in for the main table's default route
 *
 * The groups 1 and 3 are the early rules. No fixed priority keeps them early: the kernel puts a
 * rule without a priority just before the first one after `local`, and wg-quick adds two such rules.
 * Below priority 3, ours would force both to 0, which reverses them and sends the LAN into the
 * tunnel. Below 5270, they would put wg-quick ahead of a Tailscale that starts later, whose traffic
 * it would then take. So the early rules stand as late as they can, and move when a rule gets ahead
 * of them. Source: `fib_default_rule_pref` in net/core/fib_rules.c, wg-quick(8).
 */
import type { RoutingRule } from '../../lib/sys/netlink/route-messages.ts';

/** An early rule moves in steps of this size, so the remainder of its priority is its slot. */
const BLOCK = 20;
const HOME = 32_700;
/** Tailscale's rules, of which only the last is a rival. The early rules must precede them all. */
const TAILSCALE_PRIORITIES = { first: 5_210, last: 5_270 };

/** The priorities of the early rules, unless they have had to move. */
export const EARLY_PRIORITIES = {
  /** Two priorities. */
  nodes: HOME + 3,
  publications: HOME + 5,
  /** Five priorities. */
  overlay: HOME + 6,
  /** The mesh's connections skip the remaining early rules. */
  mesh: HOME + 11,
  containers: HOME + 12,
  lan: HOME + 13,
  /** The packets that carry Tailscale's tunnels, on a host that uses an exit node. */
  tailscaleUnderlay: HOME + 14,
  /** The target of `skipEarlyRules`. The next three priorities stay free for underlay-routes.ts. */
  end: HOME + 15,
} as const;

/** The priorities of group 5. The main table has 32766. */
export const LATE_PRIORITIES = {
  /** Three priorities. They move ahead of any rule that diverts traffic over the overlay. */
  underlay: 32_750,
  /** A publication's replies that have no mark yet. An exit node's rules may refuse IPv6. */
  unmarkedReplies: 32_758,
  exit: 32_761,
  /** It follows the rules of a wg-quick that has started first, which end at this priority. */
  overlayReplies: 32_765,
  afterMain: 32_768,
} as const;

const RT_TABLE_LOCAL = 255;

/**
 * Returns rules with which the packets that `rules` match continue with other programs' rules. They
 * keep their table, which only tells whose they are.
 */
export function skipEarlyRules(rules: readonly RoutingRule[]): RoutingRule[] {
  const { end } = EARLY_PRIORITIES;
  const jumps = rules.map((rule): RoutingRule => ({ ...rule, action: { goto: end } }));
  // The kernel ignores a jump to a priority that has no rule.
  const targets = rules
    .slice(0, 1)
    .map((rule): RoutingRule => ({ ...rule, priority: end, action: 'nop' }));
  return [...targets, ...jumps];
}

/** Returns whether a rule is for packets that its program has marked, or for local addresses. */
const isNoRival = ({ mark, isInverted, table, action }: RoutingRule): boolean =>
  table === RT_TABLE_LOCAL || action === 'nop' || ((mark?.value ?? 0) !== 0 && !isInverted);

const isSelective = (rule: RoutingRule): boolean =>
  rule.source.prefixLength + rule.destination.prefixLength > 0 ||
  [rule.inputInterface, rule.sourcePorts, rule.destinationPorts, rule.hasOtherSelector].some(
    (selector) => selector !== undefined,
  );

/** Returns whether a rule applies to every address, port and user, as a VPN's rules do. */
export const isCatchAll = (rule: RoutingRule): boolean =>
  !isNoRival(rule) && (rule.isInverted === true || !isSelective(rule));

/** Returns the start of the last block that lies entirely ahead of the rules, or else 0. */
function findBlockBefore(rules: readonly RoutingRule[]): number {
  const priorities = rules.map(({ priority }) =>
    priority === TAILSCALE_PRIORITIES.last ? TAILSCALE_PRIORITIES.first : priority,
  );
  const first = Math.min(HOME + BLOCK, ...priorities.map((priority) => priority + 1));
  return Math.max(0, (Math.floor(first / BLOCK) - 1) * BLOCK);
}

/**
 * Returns a function that gives an early rule its priority, wherever that rule stands now.
 * @param foreign The other programs' rules in the same address family.
 */
export function planEarlyRules(
  foreign: readonly RoutingRule[],
): (rule: RoutingRule) => RoutingRule {
  // Nothing can precede a rule with priority 0.
  const rivals = foreign.filter((rule) => rule.priority > 0 && !isNoRival(rule));
  const byMark = findBlockBefore(rivals);
  const byDestination = findBlockBefore(rivals.filter(isCatchAll));
  const move = (priority: number): number => {
    const slot = priority % BLOCK;
    return slot + (HOME + slot < EARLY_PRIORITIES.overlay ? byMark : byDestination);
  };
  return (rule) => ({
    ...rule,
    priority: move(rule.priority),
    ...(typeof rule.action === 'object' && { action: { goto: move(rule.action.goto) } }),
  });
}

export const hasEarlyPriority = ({ priority }: RoutingRule): boolean => priority < HOME + BLOCK;
