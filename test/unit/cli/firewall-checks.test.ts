/**
 * Tests which packets `weave doctor` checks against the firewall, and the fixes that it suggests.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  buildFirewallProbes,
  diagnoseFirewallDrops,
  type FirewallProbeInputs,
} from '../../../cli/doctor/firewall-checks.ts';
import { type FirewallDrop, MAX_PROBE_PACKETS } from '../../../lib/api/probe-endpoints.ts';
import { fromServedReport } from '../../../lib/api/report-layout.ts';
import { fake } from '../../support/context.ts';
import { emptyReport } from '../../support/fakes/reporter.ts';
import type { ServedReport } from '../../support/served-report.ts';

const connection = (Address: string, State: string) => ({
  Address,
  State,
  Outbound: true,
  Info: '',
  Attrs: null,
});
const base = emptyReport();
const report: ServedReport = {
  ...base,
  Router: {
    ...base.Router,
    Port: 6783,
    Connections: [
      connection('192.0.2.2:6783', 'established'),
      connection('192.0.2.3:7000', 'pending'),
    ],
  },
};
const view = (target: string, cidr: string) => ({
  target,
  container: null,
  mac: '02:00:00:00:00:01',
  cidrs: [cidr],
});
const FACTS: FirewallProbeInputs = {
  report: fromServedReport(report),
  attachments: [view('weave:expose', '10.2.1.254/24'), view('web', '10.2.1.253/24')],
  listeningPorts: () => [22],
  isGateway: true,
};

const policyOf = (chain: string): FirewallDrop => ({
  isReply: false,
  chain,
  rule: null,
  isRouted: true,
});

/** Returns the finding when only the probe packet at `index` is rejected. */
function findingFor(index: number, refusal: FirewallDrop, hasUfw = false) {
  const trials = buildFirewallProbes(FACTS);
  const verdicts = trials.map((_, at) => ({
    source: null,
    refusal: at === index ? refusal : null,
  }));
  const host = {
    hasUfw: () => hasUfw,
    hasStrictRpFilter: () => true,
    disabledForwardingSysctl: () => null,
  };
  const [finding, ...others] = diagnoseFirewallDrops(trials, verdicts, host);
  assert.equal(others.length, 0);
  return finding;
}

const fixFor = (...args: Parameters<typeof findingFor>): string =>
  findingFor(...args)?.fix?.text ?? '';

test('weave doctor checks whether the firewall blocks peers, local services, external networks or workloads', () => {
  assert.deepEqual(
    buildFirewallProbes(FACTS).map(({ packet: { protocol, from, to, toPort } }) =>
      [protocol, from, to, toPort].join(' '),
    ),
    [
      'tcp  192.0.2.3 7000',
      'tcp 192.0.2.3  6783',
      'udp  192.0.2.3 7000',
      'udp 192.0.2.3  6783',
      // The source is an overlay address that is unused on this host.
      'tcp 10.2.1.252 10.2.1.254 22',
      'tcp 10.2.1.252 203.0.113.113 443',
      'tcp 10.2.1.252 10.2.1.253 443',
    ],
  );
  assert.deepEqual(
    buildFirewallProbes({ ...FACTS, report: fromServedReport(base), attachments: [] }),
    [],
  );
});

test('weave doctor checks the fastdp UDP port when no fastdp heartbeats arrive from a peer', () => {
  const inKernel = {
    ...report,
    WeaveNet: { connections: [{ isFastdpSilent: true as const }] },
  };
  const trials = buildFirewallProbes({
    ...FACTS,
    report: fromServedReport(fake<ServedReport>(inKernel)),
    attachments: [],
  });
  assert.deepEqual(trials[4]?.packet, {
    protocol: 'udp',
    from: '192.0.2.2',
    fromPort: 49_152,
    to: null,
    toPort: 6784,
  });
  assert.equal(trials.length, 5);
});

test('weave doctor names the risk of loosening the reverse-path filter', () => {
  const refusal = { isReply: false, chain: null, rule: null, isRouted: false };
  const [finding] = diagnoseFirewallDrops(
    buildFirewallProbes(FACTS).slice(5, 6),
    [{ source: null, refusal }],
    { hasUfw: () => false, hasStrictRpFilter: () => true, disabledForwardingSysctl: () => null },
  );
  assert.match(finding?.message ?? '', /strict reverse-path filter\. .* forge source addresses/);
});

test('weave doctor suggests a fix in the syntax of whichever firewall is blocking the traffic', () => {
  const input = policyOf('ip filter INPUT');
  const output = policyOf('ip filter OUTPUT');
  const ofPeer = { ...input, rule: 'ip saddr 192.0.2.0/24 drop' };
  assert.equal(fixFor(3, ofPeer), 'iptables -I INPUT -s 192.0.2.3 -p udp --dport 6783 -j ACCEPT');
  assert.equal(fixFor(2, output, true), 'ufw allow out to 192.0.2.3 port 7000 proto udp');
  const denied = {
    isReply: false,
    chain: 'ip filter ufw-user-input',
    rule: 'udp dport 6783 drop',
    isRouted: true,
  };
  assert.match(fixFor(3, denied, true), /^ufw prepend allow in from /);
  assert.equal(
    fixFor(1, { ...ofPeer, chain: 'inet firewalld filter_INPUT' }),
    'firewall-cmd --permanent "--add-rich-rule=rule family=ipv4 source address=192.0.2.3 port port=6783 protocol=tcp accept" && firewall-cmd --reload',
  );
  assert.equal(
    fixFor(4, policyOf('inet own in')),
    'nft insert rule inet own in iifname weave tcp dport 22 accept',
  );
  assert.match(
    fixFor(4, policyOf('bridge own in')),
    /^nft insert rule bridge own in iifname ["']vethwe\*["'] tcp dport 22 accept$/,
  );
  assert.match(fixFor(5, { ...input, isReply: true }), /-o weave -m conntrack .*ESTABLISHED/);
  const early = { ...policyOf('inet own pre'), isRouted: false };
  assert.equal(fixFor(6, early), 'nft insert rule inet own pre iifname weave accept');
  assert.match(
    fixFor(5, { ...early, chain: null }),
    /^sysctl -w .*rp_filter=2 \| tee \/etc\/sysctl\.d\//,
  );
  // Weave Net's own rules, such as network policies, reject packets on purpose, so no fix is
  // suggested.
  assert.equal(fixFor(4, policyOf('ip weave peers')), '');
});

test('the fix for a closed mesh port opens TCP and UDP to every address', () => {
  const input = policyOf('ip filter INPUT');
  const both = (command: string): string => `${command} && ${command.replace('tcp', 'udp')}`;
  const ufw = both('ufw allow in to any port 6783 proto tcp');
  for (const index of [1, 3]) assert.equal(fixFor(index, input, true), ufw);
  assert.match(findingFor(1, input, true)?.message ?? '', /also allows TCP and UDP from every/);
  assert.equal(fixFor(1, input), both('iptables -I INPUT -p tcp --dport 6783 -j ACCEPT'));
  assert.equal(
    fixFor(1, { ...policyOf('inet firewalld filter_INPUT'), rule: 'reject' }),
    both('firewall-cmd --permanent --add-port=6783/tcp && firewall-cmd --reload'),
  );
  // A host that has peers probes only TCP on behalf of new hosts.
  const [join] = diagnoseFirewallDrops(
    buildFirewallProbes({ ...FACTS, underlayCidr: '192.0.2.1/24' }),
    [{ source: null, refusal: input }],
    { hasUfw: () => true, hasStrictRpFilter: () => false, disabledForwardingSysctl: () => null },
  );
  assert.equal(join?.fix?.text, ufw);
});

test('a command that may be pasted blindly allows no more than the probe found blocked', () => {
  const chains = ['ip filter INPUT', 'ip raw PREROUTING', 'inet own in', 'inet firewalld x', null];
  const refusals = chains.flatMap((chain) =>
    [0, 1, 2, 3].map((bits) => ({ chain, rule: null, isReply: bits > 1, isRouted: bits % 2 > 0 })),
  );
  for (const [index, { packet, replyTraffic }] of buildFirewallProbes(FACTS).entries()) {
    for (const refusal of refusals) {
      for (const hasUfw of [false, true]) {
        const { text = '', command = null } = findingFor(index, refusal, hasUfw)?.fix ?? {};
        const isReply = refusal.isReply && replyTraffic !== null;
        if (isReply) assert.doesNotMatch(text, /^ufw /, 'ufw would admit new connections');
        if (command === null) continue;
        const isUnderlay = packet.from === null || packet.to === null;
        assert.match(command, isUnderlay ? RegExp(`192.0.2.3 .*${packet.toPort}`) : /weave.*weave/);
        if (isReply) assert.match(command, /established/i);
        if (packet.from === null) assert.doesNotMatch(command, /firewall-cmd/, 'it opens inbound');
      }
    }
  }
});

test('a packet that disappears outside nftables is reported with an unknown cause', () => {
  const refusal = { isReply: false, chain: null, rule: null, isRouted: false };
  const host = {
    hasUfw: () => false,
    hasStrictRpFilter: () => false,
    disabledForwardingSysctl: () => null,
  };
  const probes = buildFirewallProbes(FACTS).slice(-1);
  const [finding] = diagnoseFirewallDrops(probes, [{ source: null, refusal }], host);
  assert.match(finding?.message ?? '', /the cause is unknown/);
});

test('the router accepts all the probes of a host that has every problem', () => {
  const hosts = Array.from({ length: 40 }, (_, index) => index + 1);
  const Connections = hosts.map((host) => ({
    ...connection(`192.0.2.${host}:6783`, host % 2 === 0 ? 'established' : 'pending'),
    Attrs: { blocked: 'lane1' },
  }));
  const extras = hosts.map(() => ({ errorCode: 'over-tcp', isFastdpSilent: true as const }));
  const troubled = {
    ...report,
    Router: { ...report.Router, Connections },
    WeaveNet: { connections: extras },
  };
  const probes = buildFirewallProbes({
    report: fromServedReport(fake<ServedReport>(troubled)),
    attachments: [
      { ...view('weave:expose', ''), cidrs: ['10.2.1.1/24', 'fd00::1/120'] },
      { ...view('web', ''), cidrs: ['10.2.1.2/24', 'fd00::2/120'] },
    ],
    listeningPorts: () => hosts,
    isGateway: true,
  });
  assert.ok(probes.length <= MAX_PROBE_PACKETS, `${probes.length} probes`);
});

test("weave doctor blames no firewall when another VPN's interface does not forward replies", () => {
  const index = buildFirewallProbes(FACTS).findIndex(
    ({ replyTraffic }) => replyTraffic?.match.isToBridge,
  );
  const refusal = { isReply: true, chain: null, rule: null, isRouted: false };
  assert.match(findingFor(index, refusal)?.message ?? '', /blocks replies from other networks/);
  assert.equal(findingFor(index, { ...refusal, unforwardedLink: 'wg0' }), undefined);
});
