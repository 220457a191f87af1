/** The kinds of problems of LAN routes and exit nodes. */
import { defineFault, defineWarning } from '../../lib/core/problem.ts';

export const EXIT_NODE_BLOCKED = defineFault('exit-node-blocked', {
  meaning: 'Internet traffic is blocked, because the chosen exit node cannot be used.',
  advice: "repair the exit node, or choose one that you trust with 'weave route use HOST'",
});

export const PUBLISHED_PORTS_FILTERED = defineWarning('published-ports-filtered', {
  meaning:
    'Strict reverse path filtering closes published ports to the Internet while an exit node is in use.',
  advice: 'set the sysctl src_valid_mark to 1 on the uplink, which keeps the filter strict',
});

export const ROUTE_BLOCKED = defineFault('route-blocked', {
  meaning: 'A network is blocked, because none of its gateways is available.',
  advice: "check that a gateway that 'weave route' lists is running, and run 'weave doctor' there",
});

export const ROUTE_OVERRULED = defineFault('route-overruled', {
  meaning: 'The kernel does not send traffic to the gateway or exit node that should carry it.',
  advice: "run 'ip rule' and look for a conflicting routing rule",
});

export const ROUTE_UNREACHABLE = defineFault('route-unreachable', {
  meaning: 'A ping along a route, or a DNS query to the exit node, got no reply.',
  advice: "run 'weave doctor' on the gateway or exit node",
});

export const ROUTE_NOT_USABLE = defineWarning('route-not-usable', {
  meaning: "This host's own addresses, routes or sysctls keep it from using an advertised route.",
  advice: "if that is not intended, check this host with 'ip address' and 'ip route'",
});

export const ROUTE_NOT_ADVERTISED = defineWarning('route-not-advertised', {
  meaning: 'This host cannot advertise a route that it was told to offer.',
  advice: 'check the link and the address of the interface that leads there',
});

export const ROUTE_UNSIGNED = defineWarning('route-unsigned', {
  meaning: 'The approval of a route no longer has a valid admin signature.',
  advice: "approve the route again on an admin with 'weave route approve NETWORK HOST'",
});

export const LAN_SILENT = defineWarning('lan-silent', {
  meaning: 'No machine in a routed network answers its gateway.',
  advice: "check the gateway's cable, switch port and VLAN",
});

export const OTHER_SITE = defineWarning('other-site', {
  meaning:
    'Another gateway offers the same network, but is not used because it may lead to a different LAN.',
  advice: "if both gateways lead to the same LAN, repeat 'weave route add' on each with one --site",
});
