/** Tests the pure plan of LAN routes, firewall settings and advertisements. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { HostSnapshot, LocalOffer } from '../../../../../features/gateway/lan/offer-plan.ts';
import {
  planRoutes,
  type RoutePlan,
  type RouteSnapshot,
} from '../../../../../features/gateway/lan/route-plan.ts';
import type { Gateway } from '../../../../../features/gateway/route-record.ts';
import type { LinkState, RouteState } from '../../../../../host/linux/link-state.ts';
import { formatCidr, parseCidr, parseIp } from '../../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../../lib/core/peer-name.ts';

const LAN = '192.168.1.0/24';
const OWN_LAN = '192.168.2.0/24';

const offerOf = (network: string, masquerade = true): LocalOffer['offer'] => ({
  network,
  masquerade,
  rank: 1,
  site: null,
  sameLan: [],
  probeTargets: [],
  isCutOff: false,
  isSilent: false,
  isReturnPath: false,
  neighbours: [],
});
const gatewayOf = (network: string, address = '10.32.0.2', masquerade = true): Gateway => ({
  name: 2 as PeerName,
  addresses: [parseIp(address)],
  offer: { ...offerOf(network, masquerade), isActive: true, nic: null },
  isAvailable: true,
});
const advertise = (network: string, available = [gatewayOf(network)]) => ({
  networks: [network],
  selections: new Map([[network, { available, unavailable: [], gatewaysAtOtherSites: [] }]]),
});
const offer = (isApproved = true, masquerade = true) => ({
  localOffers: [{ offer: offerOf(OWN_LAN, masquerade), isApproved, hasOtherGateway: false }],
});
const route = (destination: string, device = 'eth0'): RouteState => ({
  destination: parseCidr(destination),
  device,
  gateway: null,
});
const link = (name: string, address: string, carrier = true) =>
  ({
    name,
    carrier,
    mac: '02:00:00:00:00:01',
    addresses: [parseCidr(address)],
  }) as Partial<LinkState> as LinkState;
const settings = { routeChoices: {}, isExitNode: false };

const plan = (changes: Partial<RouteSnapshot>, host: Partial<HostSnapshot> = {}): RoutePlan =>
  planRoutes({
    self: 1 as PeerName,
    host: {
      bridge: 'weave',
      allocationRange: parseCidr('10.32.0.0/12'),
      exposedCidrs: [parseCidr('10.32.0.1/16')],
      links: [link('eth0', '192.168.2.1/24'), link('docker0', '172.17.0.1/16')],
      routes: [route('0.0.0.0/0'), route(OWN_LAN)],
      ...host,
    },
    dockerAddresses: [parseCidr('172.17.0.1/16')],
    isForwarding: true,
    settings,
    localOffers: [],
    hasWaited: true,
    mayClearRoutes: true,
    networks: [],
    selections: new Map(),
    nicknameOf: (peer) => `h${peer}`,
    ...changes,
  });

const routesOf = ({ routing }: RoutePlan) =>
  routing?.routes.map(
    ({ destination, gateway, device }) =>
      `${formatCidr(destination)} ${gateway ?? (device || 'unreachable')}`,
  );
const sourcesOf = ({ routing }: RoutePlan) => routing?.sources.map(formatCidr);

test("routes a LAN through its gateway, except for the host's own more specific routes", () => {
  const result = plan(advertise(LAN), {
    routes: [route('0.0.0.0/0'), route('128.0.0.0/1', 'tun0'), route('192.168.1.128/25')],
  });
  assert.deepEqual(routesOf(result), [`${LAN} 10.32.0.2`, '192.168.1.128/25 eth0']);
  assert.deepEqual(sourcesOf(result), ['10.32.0.0/16', '172.17.0.0/16']);
  assert.deepEqual(result.firewall.reachedLans, [parseCidr(LAN)]);
  assert.deepEqual(result.summary, [`${LAN} is routed through h2`]);
});

test('blocks a LAN whose gateways are unavailable or in another overlay subnet', () => {
  const blocked = plan(advertise(LAN, []));
  assert.deepEqual(routesOf(blocked), [`${LAN} unreachable`]);
  assert.deepEqual(blocked.firewall.reachedLans, []);
  assert.deepEqual(blocked.firewall.remoteLans, [parseCidr(LAN)]);
  const elsewhere = plan(advertise(LAN, [gatewayOf(LAN, '10.40.0.2')]));
  assert.deepEqual(routesOf(elsewhere), [`${LAN} unreachable`]);
  assert.deepEqual(elsewhere.record.unreachable, [LAN]);
});

test('installs no route to a local, declined or public network, and publishes the reason', () => {
  const declined = { ...settings, routeChoices: { [LAN]: 'decline' as const } };
  for (const [network, changes, reason] of [
    [OWN_LAN, {}, 'locallyRouted'],
    ['10.40.0.0/24', {}, 'locallyRouted'],
    [LAN, { settings: declined }, 'notAccepted'],
    ['203.0.113.0/24', {}, 'notAccepted'],
  ] as const) {
    const result = plan({ ...advertise(network), ...changes });
    assert.deepEqual(routesOf(result), [], network);
    assert.deepEqual(result.record[reason], [network]);
  }
  assert.deepEqual(routesOf(plan(advertise(LAN), { exposedCidrs: [] })), []);
});

test("only adds blocking routes to the previous router's until the advertisements have arrived", () => {
  const result = plan({ ...advertise(LAN), hasWaited: false }, { exposedCidrs: [] });
  assert.deepEqual(routesOf(result), [`${LAN} unreachable`]);
  assert.equal(result.routing?.keepsExistingRoutes, true);
  assert.equal(plan({ hasWaited: false }).routing, null);
  assert.equal(plan({}).routing?.keepsExistingRoutes, false);
});

test('advertises an unapproved offer, but forwards only for an approved one', () => {
  const unapproved = plan(offer(false));
  assert.equal(unapproved.record.offers[0]?.isActive, true);
  assert.equal(unapproved.record.offers[0]?.nic?.address, '192.168.2.1');
  assert.deepEqual(unapproved.firewall.offeredLans, []);
  assert.deepEqual(plan(offer()).firewall.offeredLans, [parseCidr(OWN_LAN)]);
});

test('deactivates an offer without carrier, a specific route, an address or forwarding', () => {
  for (const [result, message] of [
    [plan(offer(), { links: [link('eth0', '192.168.2.1/24', false)] }), /has no route/],
    [plan(offer(), { routes: [route('0.0.0.0/0')] }), /has no route/],
    [plan(offer(), { exposedCidrs: [] }), /no overlay address/],
    [plan({ ...offer(), isForwarding: false }), /IP forwarding is disabled/],
  ] as const) {
    assert.equal(result.record.offers[0]?.isActive, false);
    assert.deepEqual(result.firewall.offeredLans, []);
    assert.match(result.problems[0]?.message ?? '', message);
  }
});

test('lets an approved LAN use the routes only if one of the two LANs keeps its sources', () => {
  const keepsSources = advertise(LAN, [gatewayOf(LAN, '10.32.0.2', false)]);
  const usesRoutes = (changes: Partial<RouteSnapshot>) =>
    sourcesOf(plan(changes))?.includes(OWN_LAN);
  assert.equal(usesRoutes({ ...advertise(LAN), ...offer() }), false);
  assert.equal(usesRoutes({ ...advertise(LAN), ...offer(true, false) }), true);
  assert.equal(usesRoutes({ ...keepsSources, ...offer() }), true);
  assert.equal(usesRoutes({ ...keepsSources, ...offer(false) }), false);
  assert.deepEqual(plan(keepsSources).workloadNetworks, [parseCidr(LAN)]);
  assert.deepEqual(plan(advertise(LAN)).workloadNetworks, []);
});

test("warns about a LAN whose traffic one of the host's own blackhole routes discards", () => {
  const problemsWith = (...routes: RouteState[]) =>
    plan(advertise(LAN), { routes }).problems.map(({ message }) => message);
  const blackhole = route('192.168.0.0/16', '');
  assert.deepEqual(problemsWith(blackhole), [
    `${LAN} is blocked by a blackhole or unreachable route on this host`,
  ]);
  assert.deepEqual(problemsWith(blackhole, route(LAN)), []);
});

test('advises accepting a route to enable forwarding only if that has not been tried', () => {
  const fixWith = (routeChoices: RouteSnapshot['settings']['routeChoices']) =>
    plan({ ...advertise(LAN), isForwarding: false, settings: { ...settings, routeChoices } })
      .problems[0]?.fix;
  assert.equal(fixWith({})?.command, `weave route accept ${LAN}`);
  assert.match(fixWith({ [LAN]: 'accept' })?.text ?? '', /sysctl -w/);
});

test('offers no way to lift the block of a network whose gateway is down or in another subnet', () => {
  for (const gateways of [[], [gatewayOf(LAN, '10.40.0.2')]]) {
    const [problem] = plan(advertise(LAN, gateways)).problems;
    assert.equal(problem?.fix?.command, null);
    assert.doesNotMatch(problem.fix.text, /revoke|remove|decline/);
  }
});

test("an empty plan clears the previous router's routes only if it is known to be complete", () => {
  const empty = { networks: [], selections: new Map() };
  assert.equal(plan({ ...empty, mayClearRoutes: false }).routing, null);
  assert.deepEqual(plan(empty).routing?.routes, []);
  assert.equal(plan({ ...advertise(LAN), mayClearRoutes: false }).routing?.routes.length, 1);
});
