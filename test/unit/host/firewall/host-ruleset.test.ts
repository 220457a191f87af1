/** Tests the generated nftables ruleset for the host. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { buildHostTable } from '../../../../host/firewall/host-ruleset.ts';
import { listLanBridges } from '../../../../host/firewall/link-roles.ts';
import { renderTablesScript } from '../../../../host/firewall/nft-table-spec.ts';
import {
  type HostRulesetInput,
  NO_ROUTED_LAN_SUBNETS,
} from '../../../../host/firewall/ruleset-input.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { BRIDGE_MAC as bridgeMac, hostRulesetInput } from '../../../support/host-ruleset-input.ts';
import { requireTool } from '../../../support/requirements.ts';

const exposure = (cidr: string, masquerade: boolean) => ({
  cidr: parseCidr(cidr),
  masquerade,
  open: false,
});

const buildTable = (input: Partial<HostRulesetInput>) => buildHostTable(hostRulesetInput(input));

/** Returns the hooks and rules of the host's table, one per line. */
const listRules = (input: Partial<HostRulesetInput>): string =>
  Object.values(buildTable(input).chains)
    .flatMap(({ hook = '', rules }) => [hook, ...rules])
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
    lines.filter(
      (line) => line.includes('masquerade') || /^ip saddr .* ip daddr .*return$/.test(line),
    ),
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
  assert.match(script, /tcp dport 6784 counter name "loopback" drop/);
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
  const { chains } = buildTable({ bridge: 'br0', meshPort: 7000, containerBridges });
  assert.equal(
    chains['input']?.rules[1],
    'iifname vmap { "lo" : accept, "br0" : goto overlay-to-host, "docker0" : goto workload-to-host, "br-0a1b2c3d4e5f" : goto workload-to-host }',
  );
  assert.deepEqual(chains['to-remote-mesh-port']?.rules, [
    'iifname "br0" oifname != "br0" goto to-mesh-port',
    'iifname "docker0" oifname != "docker0" goto to-mesh-port',
    'iifname "br-0a1b2c3d4e5f" oifname != "br-0a1b2c3d4e5f" goto to-mesh-port',
  ]);
  assert.deepEqual(chains['to-mesh-port']?.rules, [
    'tcp dport 7000 tcp flags & (syn | ack) == syn counter name "mesh-port" drop',
    'udp dport 7000-7001 counter name "mesh-port" drop',
    'udp dport 7021-7023 counter name "mesh-port" drop',
  ]);
});

test('the blocked lane ports exclude the DNS port and invalid port numbers', () => {
  const input = { bridge: 'weave', bridgeMac, apiPorts: [], exposures: [] };
  const blocked = (meshPort: number, dnsPort: number | null) =>
    listRules({ ...input, meshPort, dnsPort })
      .match(/\S+(?= jump to-mesh-port)/g)
      ?.slice(1);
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

test("in a trusted subnet, the firewall drops traffic to the router's ports that is NATed or sent by a non-root user", () => {
  const input = { bridge: 'weave', bridgeMac, apiPorts: [], meshPort: 7000, exposures: [] };
  assert.doesNotMatch(listRules(input), /router-only/);
  const trustedSubnets = [parseCidr('10.0.0.0/8'), parseCidr('10.1.0.0/16')];
  const rules = listRules({ ...input, trustedSubnets, usesNat: true });
  assert.deepEqual(rules.match(/udp dport .* router-only/g), [
    'udp dport 7000-7001 ip daddr 10.0.0.0/8 goto router-only',
    'udp dport 7000-7001 ip daddr 10.1.0.0/16 goto router-only',
  ]);
  assert.match(rules, /ct status snat counter .* drop\nmeta skuid != 0 counter .* drop/);
  // Without NAT, the rules do not need conntrack.
  assert.doesNotMatch(listRules({ ...input, trustedSubnets }), /\bct /);
});

/** A host with every feature that adds rules. */
const BUSY_HOST: Partial<HostRulesetInput> = {
  apiPorts: [6784],
  dnsPort: 6787,
  canUntrackVxlan: true,
  exposures: ['10.2.1.1/24', '10.2.2.1/24', 'fd00:2::1/108'].map((cidr, at) => ({
    ...exposure(cidr, true),
    open: at > 0,
  })),
  siteTunnels: ['office'],
  neighbours: [parseIp('192.0.2.2'), parseIp('2001:db8::2')],
  trustedSubnets: [parseCidr('198.51.100.0/24'), parseCidr('2001:db8:1::/48')],
  dnsRedirect: { addresses: ['10.2.1.1', 'fd00:2::1'], port: 6787, clientPort: 53 },
  lans: {
    offeredLans: [parseCidr('192.168.1.0/24')],
    reachedLans: [parseCidr('192.168.2.0/24')],
    remoteLans: [parseCidr('192.168.2.0/24')],
    unmasqueraded: [{ network: parseCidr('192.168.1.0/24'), device: 'lan', isServedLocally: true }],
    isExitNode: true,
  },
};

test('nft accepts the table, and its own listing of it', (t) => {
  if (!requireTool(t, 'nft')) return;
  if (spawnSync('unshare', ['-Urn', 'nft', 'add table t']).status !== 0)
    return t.skip('needs user namespaces');
  // A user namespace may not rewrite headers.
  const script = renderTablesScript([buildTable(BUSY_HOST)]).replace(/tcp option .*/g, 'counter');
  const command = 'echo "$1" | nft -f -; (echo flush ruleset; nft list ruleset) | nft -f -';
  const argv = ['-Urn', 'sh', '-ec', command, 'sh', script];
  const { status, stderr } = spawnSync('unshare', argv, { encoding: 'utf8' });
  assert.equal(status, 0, stderr);
});

test('every drop has a named counter', () => {
  const drops = listRules(BUSY_HOST).match(/.*\bdrop\b.*/g) ?? [];
  assert.ok(drops.length > 30);
  for (const rule of drops) assert.match(rule, /counter name "[a-z-]+" drop/);
});

test('every chain is a base chain or the target of a rule, and every target exists', () => {
  for (const input of [{}, BUSY_HOST, { ...BUSY_HOST, isKubernetesNode: true }]) {
    const { chains } = buildTable(input);
    const targets = new Set(listRules(input).match(/(?<=\b(?:jump|goto) )[a-z-]+/g));
    const regular = Object.keys(chains).filter((name) => chains[name]?.hook === undefined);
    for (const target of targets) assert.ok(regular.includes(target), target);
    if (input === BUSY_HOST) assert.deepEqual(new Set(regular), targets);
  }
});

test('a row that depends on a feature has a rule only while the feature is enabled', () => {
  const row = /return comment "member -> internet"/;
  assert.match(listRules(BUSY_HOST), row);
  assert.doesNotMatch(listRules({ ...BUSY_HOST, lans: NO_ROUTED_LAN_SUBNETS }), row);
});
