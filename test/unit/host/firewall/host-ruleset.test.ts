/** Tests the generated nftables ruleset for the host. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  buildHostTables,
  type HostRulesetInput,
  NO_ROUTED_LAN_SUBNETS,
} from '../../../../host/firewall/host-ruleset.js';
import { listLanBridges } from '../../../../host/firewall/isolation-rules.js';
import { parseCidr, parseIp } from '../../../../lib/core/ip.js';

const bridgeMac = '82:00:00:00:00:01';
const exposure = (cidr: string, masquerade: boolean) => ({
  cidr: parseCidr(cidr),
  masquerade,
  open: false,
});

/** Builds the tables of a host that has nothing but what `input` gives it. */
const buildTables = (input: Partial<HostRulesetInput>) =>
  buildHostTables({
    hasIpv6: false,
    bridge: 'weave',
    bridgeMac,
    apiPorts: [],
    meshPort: 6783,
    dnsPort: null,
    exposures: [],
    otherAddresses: [],
    containerBridges: [],
    lanBridgeIndexes: [],
    hasLocalBridge: false,
    isWorkloadGateway: false,
    neighbours: [],
    unmasqueradedRanges: null,
    dnsRedirect: null,
    lans: NO_ROUTED_LAN_SUBNETS,
    hasNetworkPolicies: false,
    trustedSubnets: [],
    routerUid: 0,
    hasThirdPartyNat: false,
    canUntrackVxlan: false,
    underlayLink: null,
    ...input,
  });

/** Returns the hooks and rules of the host's tables, one per line. */
const listRules = (
  input: Partial<HostRulesetInput>,
  skippedChains: readonly string[] = [],
): string =>
  buildTables(input)
    .flatMap(({ chains }) => Object.entries(chains))
    .filter(([name]) => !skippedChains.includes(name))
    .flatMap(([, { hook = '', rules }]) => [hook, ...rules])
    .join('\n');

test('traffic to address ranges owned by this host is not masqueraded', () => {
  const input = {
    bridge: 'weave',
    bridgeMac,
    apiPorts: [],
    meshPort: 6783,
    exposures: [exposure('10.2.1.1/24', true)],
  };
  const ranges = ['10.2.1.0-10.2.1.63', '10.2.1.128-10.2.1.191'];
  const lines = listRules({ ...input, unmasqueradedRanges: ranges }).split('\n');
  const at = lines.indexOf(`ip daddr { ${ranges.join(', ')} } return`);
  assert.ok(at > 0 && at < lines.findIndex((line) => line.endsWith(' masquerade')));
  // The exemption is omitted if the host owns no ranges yet or the option is disabled.
  for (const unmasqueradedRanges of [[], null]) {
    assert.equal(listRules({ ...input, unmasqueradedRanges }), listRules(input));
  }
});

test('each masqueraded subnet gets one set of rules, however many addresses the host has in it', () => {
  const script = listRules({
    bridge: 'weave',
    bridgeMac,
    apiPorts: [6784],
    meshPort: 6783,
    exposures: [
      exposure('10.2.1.1/24', true),
      exposure('10.2.1.2/24', true),
      exposure('10.3.0.1/16', false),
    ],
  });
  const lines = script.split('\n');
  assert.deepEqual(
    lines.filter((line) => line.includes('masquerade') || /^ip saddr .*return$/.test(line)),
    [
      'ip saddr 10.2.1.0/24 ip daddr 224.0.0.0/4 return',
      'ip daddr 10.2.1.0/24 ip saddr != 10.2.1.0/24 masquerade',
      'ip saddr 10.2.1.0/24 ip daddr != 10.2.1.0/24 masquerade',
    ],
  );
});

test('the host ruleset omits the rule that protects the HTTP API if the API has no TCP port', () => {
  const input = { bridge: 'br0', bridgeMac, apiPorts: [], meshPort: 6783, exposures: [] };
  const script = listRules(input);
  assert.doesNotMatch(script, /tcp dport 678[24]/);
});

test('the host ruleset avoids the fib expression, which some distribution kernels lack', () => {
  const input = { bridge: 'weave', bridgeMac, apiPorts: [6784], meshPort: 6783 };
  const script = listRules({ ...input, exposures: [exposure('10.2.1.1/24', true)] });
  assert.match(script, /tcp dport 6784 counter drop/);
  assert.doesNotMatch(script, /\bfib\b/);
});

test('only VXLAN traffic to and from neighbours is exempted from conntrack', () => {
  const neighbours = [parseIp('192.0.2.2')];
  const input = { bridge: 'weave', bridgeMac, apiPorts: [], meshPort: 6783, canUntrackVxlan: true };
  assert.doesNotMatch(listRules({ ...input, neighbours, exposures: [] }), /notrack/);
  const exposures = [exposure('10.2.1.1/24', true)];
  assert.deepEqual(listRules({ ...input, neighbours, exposures }).match(/6784 .* notrack/g), [
    '6784 meta l4proto udp ip saddr { 192.0.2.2 } notrack',
    '6784 meta l4proto udp ip daddr { 192.0.2.2 } notrack',
  ]);
  assert.doesNotMatch(listRules({ ...input, exposures }), /notrack/);
  const isTracked = { canUntrackVxlan: false };
  assert.doesNotMatch(listRules({ ...input, neighbours, exposures, ...isTracked }), /notrack/);
});

test('the host ruleset uses conntrack only if there is a subnet to masquerade', () => {
  const input = { bridge: 'weave', bridgeMac, apiPorts: [6784], meshPort: 6783 };
  const tracking = /type nat|masquerade|\bct /;
  for (const exposures of [[], [exposure('10.3.0.1/16', false)]]) {
    const unmasqueradedRanges = ['10.2.1.0-10.2.1.63'];
    assert.doesNotMatch(listRules({ ...input, exposures, unmasqueradedRanges }), tracking);
  }
  const exposures = [exposure('10.3.0.1/16', true)];
  assert.match(listRules({ ...input, exposures }), tracking);
});

test('workloads and Docker containers are blocked from reaching the mesh ports', () => {
  const containerBridges = ['docker0', 'br-0a1b2c3d4e5f'];
  const input = { bridge: 'br0', bridgeMac, apiPorts: [], meshPort: 7000, exposures: [] };
  // The isolation chains are covered by e2e/rules/isolation.
  const isolationChains = ['from-outside', 'ingress', 'to-gateway', 'from-bridges', 'unattached'];
  const lines = listRules({ ...input, containerBridges }, isolationChains).split('\n');
  const bridges = '{ "br0", "docker0", "docker_gwbridge", "br-0a1b2c3d4e5f" }';
  assert.deepEqual(
    lines.filter((line) => / (drop|return)$/.test(line) || line.includes('goto')),
    [
      'ct status dnat return',
      'meta pkttype 2 ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 counter drop',
      'iifname "vethwe*" counter drop',
      'iifname "vethwl*" counter drop',
      `ip saddr 127.0.0.0/8 iifname ${bridges} counter drop`,
      `ip daddr 127.0.0.0/8 iifname ${bridges} counter drop`,
      'ip daddr 127.0.0.0/8 iif != lo goto loopback',
      `th dport 7000 iifname ${bridges} goto peers`,
      `th dport 7001 iifname ${bridges} goto peers`,
      `th dport 7021-7023 iifname ${bridges} goto peers`,
      'th dport 7000 goto other-hosts',
      'th dport 7001 goto other-hosts',
      'th dport 7021-7023 goto other-hosts',
      'ct direction reply return',
      'iifname "br0" oifname != "br0" goto peers',
      'iifname "docker0" oifname != "docker0" goto peers',
      'iifname "docker_gwbridge" oifname != "docker_gwbridge" goto peers',
      'iifname "br-0a1b2c3d4e5f" oifname != "br-0a1b2c3d4e5f" goto peers',
      'tcp dport 7000 tcp flags & (syn | ack) == syn counter drop',
      'udp dport 7000-7001 counter drop',
      'udp dport 7021-7023 counter drop',
      'ct status dnat return',
    ],
  );
});

test('the blocked lane ports exclude the DNS port and invalid port numbers', () => {
  const input = { bridge: 'weave', bridgeMac, apiPorts: [], exposures: [] };
  const blocked = (meshPort: number, dnsPort: number | null) =>
    listRules({ ...input, meshPort, dnsPort })
      .match(/\S+(?= goto other-hosts)/g)
      ?.slice(2);
  assert.deepEqual(blocked(6783, 6805), ['6804']);
  assert.deepEqual(blocked(6783, 6804), []);
  assert.deepEqual(blocked(65_513, null), ['65534-65535']);
});

test("a bridge is exempt from isolation only if it has a physical port and is not Docker's", () => {
  const portKinds = { br0: '', vmbr0: 'bond', virbr0: 'tun', podman0: 'veth', docker0: '', my: '' };
  const links = Object.entries(portKinds).flatMap(([name, kind], index) => [
    { index, name, kind: 'bridge', master: null },
    { index: 100 + index, name: `port${index}`, kind, master: name },
  ]);
  assert.deepEqual(listLanBridges(links, { bridge: 'weave', dockerBridges: ['my'] }), [0, 1]);
});

test('VXLAN traffic from the underlay is accepted early unless the underlay is a container bridge', () => {
  const underlayLink = { name: 'eth0', index: 2 };
  const input = {
    bridge: 'weave',
    bridgeMac,
    apiPorts: [],
    meshPort: 6783,
    exposures: [],
    underlayLink,
  };
  const early = /th dport 6784 iif \| 1073741824 == 1073741826 ip protocol 17 accept/;
  const script = listRules(input);
  assert.match(script, early);
  assert.ok(script.indexOf('goto loopback') < script.search(early));
  // Here the underlay interface is itself a container bridge.
  assert.doesNotMatch(listRules({ ...input, containerBridges: ['eth0'] }), early);
});

test("in a trusted subnet, the firewall drops traffic to the router's ports that is NATed or sent by a non-root user", () => {
  const input = { bridge: 'weave', bridgeMac, apiPorts: [], meshPort: 7000, exposures: [] };
  assert.doesNotMatch(listRules(input), /router-only/);
  const trustedSubnets = [parseCidr('10.0.0.0/8'), parseCidr('10.1.0.0/16')];
  const rules = listRules({ ...input, trustedSubnets, hasThirdPartyNat: true });
  assert.deepEqual(rules.match(/udp dport .* router-only/g), [
    'udp dport 7000-7001 ip daddr 10.0.0.0/8 goto router-only',
    'udp dport 7000-7001 ip daddr 10.1.0.0/16 goto router-only',
  ]);
  assert.match(rules, /ct status snat counter drop\nmeta skuid != 0 counter drop/);
  // Without NAT, the rules do not need conntrack.
  assert.doesNotMatch(listRules({ ...input, trustedSubnets }), /\bct /);
});

test('the IPv4 and IPv6 host rulesets are equivalent and each uses only its own address family', () => {
  const input = {
    bridge: 'weave',
    bridgeMac,
    apiPorts: [6784],
    meshPort: 6783,
    canUntrackVxlan: true,
    exposures: [exposure('10.2.1.1/24', true), exposure('fd00:2::1/108', true)],
    neighbours: [parseIp('192.0.2.2'), parseIp('2001:db8::2')],
    trustedSubnets: [parseCidr('198.51.100.0/24'), parseCidr('2001:db8:1::/48')],
    unmasqueradedRanges: ['10.2.1.0-10.2.1.63'],
    dnsRedirect: { addresses: ['10.2.1.1', 'fd00:2::1'], port: 6787, clientPort: 53 },
  };
  const [ipv4, ipv6, ...more] = buildTables({ ...input, hasIpv6: true });
  assert.ok(ipv4?.family === 'ip' && ipv6?.family === 'ip6');
  assert.deepEqual(more, []);
  assert.deepEqual([ipv4], buildTables(input));
  assert.doesNotMatch(JSON.stringify(ipv4), /ip6|::/);
  // The IPv6 table contains no IPv4 addresses or matches.
  assert.doesNotMatch(
    JSON.stringify(ipv6),
    /\bip (saddr|daddr|protocol)|\d+\.\d+\.\d+\.\d+|icmp |ipv4_addr/,
  );
  const hooks = ({ chains }: typeof ipv4) =>
    Object.entries(chains).map(([name, { hook }]) => [name, hook]);
  assert.deepEqual(
    hooks(ipv6),
    hooks(ipv4).filter(([name]) => name !== 'loopback'),
  );
  assert.deepEqual(Object.keys(ipv6.sets), Object.keys(ipv4.sets));
});
