/**
 * A host with an address on the overlay looks for its whole range there. Machines outside may have
 * addresses of that range, too. If they call this host, they must be answered the way they came, or
 * an administrator is locked out. So only what has no source yet, or that on the overlay, follows
 * the main table; all other answers follow a copy of the default route:
 *
 *   from 0.0.0.0 to RANGE            main      connections that this host begins
 *   from ITS ADDRESS to RANGE        main
 *   to RANGE, sent by this host      main      only smaller networks, e.g. of a VPN
 *   to RANGE, sent by this host      TABLE     default via …
 */
import {
  ANSWER_TABLE,
  LAN_TABLE,
  ROUTING_PROTOCOL,
  UNDERLAY_TABLE,
} from '../../api/host-resources.js';
import { type Cidr, formatCidr, networkOf, parseCidr } from '../../core/ip.js';
import { type Route, type RoutingRule, RT_TABLE_MAIN } from '../../sys/netlink/route-messages.js';
import type { NetnsHandle } from './host-modules.js';
import { withNetlink } from './with-netlink.js';

/** Directly before the main table, so that rules of others, as for VPNs, come first. */
const FIRST_PRIORITY = 32_762;
const NO_ADDRESS = parseCidr('0.0.0.0/32');
const ANY_ADDRESS = parseCidr('0.0.0.0/0');

/**
 * Idempotent.
 * @param own address of this host on the overlay; null: the routes go.
 * @param hasOtherRoutes the default route may have changed since the last call. To read a long list
 *   of routes takes milliseconds. @throws {SysError}
 */
export const leadAnswers = (netns: NetnsHandle, own: Cidr | null, hasOtherRoutes: boolean): void =>
  withNetlink(netns, (netlink) => {
    const rules = ownRules(netlink.rules(4));
    const expected = own === null ? [] : rulesFor(own);
    const isSame = textOf(rules, []) === textOf(expected, []);
    if (isSame && (own === null || !hasOtherRoutes)) return;
    const routes = netlink.routes(4, ANSWER_TABLE);
    const known = netlink
      .routes(4)
      .find(({ destination, device }) => !destination.prefixLength && device);
    const isNeeded = own !== null && known !== undefined;
    const wanted = isNeeded ? [known] : [];
    const wantedRules = isNeeded ? expected : [];
    if (textOf(rules, routes) === textOf(wantedRules, wanted)) return;
    for (const rule of rules) netlink.deleteRule(rule);
    for (const route of routes) netlink.deleteRoute(route, ANSWER_TABLE);
    for (const route of wanted) netlink.addRoute(route, ANSWER_TABLE);
    for (const rule of wantedRules) netlink.addRule(rule);
  });

/** @returns rules and routes that `leadAnswers` has made, for people. */
export const answerRoutes = (netns: NetnsHandle): string[] =>
  withNetlink(netns, (netlink) => [
    ...ownRules(netlink.rules(4)).map(({ priority }) => `rule ${priority}`),
    ...netlink.routes(4, ANSWER_TABLE).map(({ destination }) => formatCidr(destination)),
  ]);

function rulesFor(own: Cidr): readonly RoutingRule[] {
  const destination = networkOf(own);
  const any = { source: ANY_ADDRESS, isOwn: false, table: RT_TABLE_MAIN, longerThan: null };
  return [
    { ...any, source: NO_ADDRESS },
    { ...any, source: { address: own.address, prefixLength: 32 } },
    { ...any, isOwn: true, longerThan: own.prefixLength },
    { ...any, isOwn: true, table: ANSWER_TABLE },
  ].map((rule, i) => {
    return { ...rule, destination, priority: FIRST_PRIORITY + i, protocol: ROUTING_PROTOCOL };
  });
}

/**
 * Whoever restores rules as others do, by `ip rule add`, loses their protocol. Then the one that
 * leads to our table says which range the others are about. A user's rule that leads all of it to
 * the main table, past that of a VPN, is none of them.
 */
export function ownRules(rules: readonly RoutingRule[]): RoutingRule[] {
  const ranges = rules
    .filter(({ table }) => table === ANSWER_TABLE)
    .map(({ destination }) => formatCidr(destination));
  return rules.filter(
    ({ protocol, table, source, destination, longerThan }) =>
      (protocol === ROUTING_PROTOCOL && table !== UNDERLAY_TABLE && table !== LAN_TABLE) ||
      table === ANSWER_TABLE ||
      (table === RT_TABLE_MAIN &&
        ranges.includes(formatCidr(destination)) &&
        (source.prefixLength > 0 || longerThan !== null)),
  );
}

const textOf = (rules: readonly RoutingRule[], routes: readonly Route[]): string =>
  JSON.stringify([
    rules.map(({ priority, source, destination, isOwn, table, longerThan }) => {
      return [priority, source, destination, isOwn, table, longerThan];
    }),
    routes.map(({ gateway, device }) => [gateway, device]),
  ]);
