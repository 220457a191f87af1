/**
 * Tests the accept rules added to other firewalls' chains: which chains need them, and the
 * generated scripts.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  chainDropsByDefault,
  isJumpRuleCorrectlyPlaced,
  listDnsClientInterfaces,
  renderAcceptRulesScript,
  selectThirdPartyFilterChains,
  type ThirdPartyNftChain,
} from '../../../../host/firewall/third-party-chain-rules.ts';
import type { NftChainInfo } from '../../../../lib/core/nftables-types.ts';

const MAC = '82:00:00:00:00:01';
const FAMILIES = { inet: 1, ip: 2, bridge: 7, ip6: 10 };
const HOOKS = { input: 1, forward: 2, output: 3 };

function chain(
  family: keyof typeof FAMILIES,
  table: string,
  name: string,
  { hook = 'forward', type = 'filter', drops = false }: Partial<Place> = {},
): NftChainInfo {
  const place = { number: HOOKS[hook], type, dropsByDefault: drops };
  return { family: FAMILIES[family], table, name, hook: place };
}
interface Place {
  readonly hook: keyof typeof HOOKS;
  readonly type: string;
  readonly drops: boolean;
}
const rule = (...steps: string[]) => ({
  handle: 1,
  digest: '',
  expressionSummaries: steps,
});
/** Returns the match expressions of the accept rules in a script. */
const rulesIn = (script: string): string[] =>
  [...script.matchAll(/^add rule \S+ \S+ \S+ (.*) accept$/gm)].map(([, text = '']) => text);

function only(listing: NftChainInfo): ThirdPartyNftChain {
  const [found] = selectThirdPartyFilterChains([listing]);
  assert.ok(found !== undefined);
  return found;
}

test('third-party forward and input chains are detected, except those whose names would need quoting', () => {
  const found = selectThirdPartyFilterChains([
    chain('ip', 'filter', 'FORWARD', { drops: true }),
    chain('inet', 'firewalld', 'filter_FORWARD'),
    chain('ip6', 'filter', 'FORWARD'),
    chain('ip', 'weave', 'forward'),
    chain('ip6', 'weave', 'forward'),
    chain('inet', 'weave', 'forward'),
    chain('ip', 'filter', 'INPUT', { hook: 'input' }),
    chain('ip', 'filter', 'OUTPUT', { hook: 'output' }),
    chain('ip', 'mangle', 'FORWARD', { type: 'route' }),
    chain('bridge', 'filter', 'FORWARD'),
    chain('ip', 'filter', 'a; flush ruleset'),
    { ...chain('ip', 'filter', 'DOCKER-USER'), hook: null },
  ]);
  assert.deepEqual(
    found.map(({ key }) => key),
    ['ip filter FORWARD', 'inet firewalld filter_FORWARD', 'ip6 filter FORWARD', 'ip filter INPUT'],
  );
});

test('a chain counts as default-deny if its policy or its unconditional last rule drops packets', () => {
  const dropping = only(chain('ip', 'filter', 'FORWARD', { drops: true }));
  const accepting = only(chain('inet', 'firewalld', 'filter_FORWARD'));
  const match = ['meta', '== eth0'];
  assert.equal(chainDropsByDefault(dropping, []), true);
  assert.equal(chainDropsByDefault(accepting, []), false);
  for (const [rules, refuses] of [
    [[rule('reject')], true],
    [[rule('counter', 'log', 'drop')], true],
    [[rule('comment', 'counter', 'REJECT')], true],
    [[rule(...match, 'drop')], false],
    [[rule('drop'), rule(...match, 'accept')], false],
    [[rule('counter', 'LOG')], false],
    [[rule('jump X')], false],
    [[rule()], false],
  ] as const) {
    assert.equal(chainDropsByDefault(accepting, rules), refuses, JSON.stringify(rules));
  }
});

test('updating a third-party firewall replaces only the Weave Net chain and the rules that jump to it', () => {
  const firewalld = only(chain('inet', 'firewalld', 'filter_FORWARD'));
  const wanted = {
    bridge: 'weave',
    bridgeMac: MAC,
    lans: { offeredLans: [] },
    dnsInterfaces: ['weave'],
    networks: ['10.2.1.0/24'],
    dnsPort: 53,
  };
  const jumps = [7, 9].map((handle) => ({ ...rule('jump weave/filter_FORWARD'), handle }));
  const own = 'inet firewalld weave/filter_FORWARD';
  assert.deepEqual(renderAcceptRulesScript(firewalld, jumps, wanted).trimEnd().split('\n'), [
    `add chain ${own}`,
    `flush chain ${own}`,
    `add rule ${own} iifname "weave" oifname "weave" accept`,
    `add rule ${own} oifname "weave" ip daddr 10.2.1.0/24 accept`,
    `add rule ${own} iifname "weave" accept`,
    `add rule ${own} oifname "weave" ct state established,related accept`,
    'delete rule inet firewalld filter_FORWARD handle 7',
    'delete rule inet firewalld filter_FORWARD handle 9',
    'insert rule inet firewalld filter_FORWARD jump weave/filter_FORWARD',
  ]);
});

test('the jump to the Weave Net chain is inserted once, after DOCKER-USER and before the default drop rule', () => {
  const ours = rule('jump weave/F');
  const guard = rule('jump DOCKER-USER');
  const drop = rule('drop');
  const unrelated = rule('meta', '== eth0', 'drop');
  const block = rule('payload', 'cmp', 'drop');
  for (const [rules, isRight] of [
    [[ours], true],
    [[unrelated, guard, unrelated, ours, drop], true],
    [[ours, drop, guard], true],
    [[unrelated, drop], false],
    [[ours, { ...ours }], false],
    [[ours, guard], false],
    [[drop, ours], false],
    [[block, ours, drop], true],
    [[ours, block, drop], false],
    [[ours, rule('jump zones'), block], true],
    [[ours, rule('ct', 'drop'), block], true],
  ] as const) {
    assert.equal(
      isJumpRuleCorrectlyPlaced('forward', rules, 'weave/F'),
      isRight,
      JSON.stringify(rules),
    );
  }
});

test('rules added to third-party iptables and ip6tables chains use only iptables-compatible syntax', () => {
  const wanted = {
    bridge: 'weave',
    bridgeMac: MAC,
    lans: { offeredLans: [] },
    dnsInterfaces: ['weave'],
    networks: ['10.2.1.0/24'],
    dnsPort: 53,
  };
  const forward = only(chain('ip', 'filter', 'FORWARD'));
  const script = renderAcceptRulesScript(forward, [], wanted);
  assert.doesNotMatch(script, /ct state/);
  assert.equal(rulesIn(script).length, 3);
  const forward6 = only(chain('ip6', 'filter', 'FORWARD'));
  assert.deepEqual(rulesIn(renderAcceptRulesScript(forward6, [], wanted)), [
    'iifname "weave" oifname "weave"',
  ]);
});

test('the rules added to third-party input chains accept nothing but DNS queries from workloads', () => {
  const input = only(chain('ip', 'filter', 'INPUT', { hook: 'input' }));
  const names = ['br-lan', 'br-0a1b2c3d4e5f', 'docker_gwbridge', 'weave', 'mybr0', 'eth0'];
  const links = names.map((name) => ({ name, kind: name === 'eth0' ? '' : 'bridge' }));
  const askers = listDnsClientInterfaces(links, {
    bridge: 'weave',
    dockerBridges: ['mybr0', 'eth0'],
  });
  const wanted = {
    bridge: 'weave',
    bridgeMac: MAC,
    lans: { offeredLans: [] },
    dnsInterfaces: askers,
    networks: ['10.2.1.0/24'],
    dnsPort: 53,
  };
  const devices = ['weave', 'br-0a1b2c3d4e5f', 'docker_gwbridge', 'mybr0'];
  assert.deepEqual(
    rulesIn(renderAcceptRulesScript(input, [], wanted)),
    devices.flatMap((device) =>
      ['udp', 'tcp'].map((protocol) => `iifname "${device}" ${protocol} dport 53`),
    ),
  );
  assert.deepEqual(rulesIn(renderAcceptRulesScript(input, [], { ...wanted, dnsPort: null })), []);
});

test('dual-stack workloads get IPv6 accept rules, including one for neighbour discovery', () => {
  const wanted = {
    bridge: 'weave',
    bridgeMac: MAC,
    lans: { offeredLans: [] },
    dnsInterfaces: ['weave'],
    dnsPort: 53,
    networks: ['10.2.1.0/24', 'fd00::a02:100/120'],
  };
  const rulesOf = (listing: NftChainInfo): string[] =>
    rulesIn(renderAcceptRulesScript(only(listing), [], wanted));
  assert.deepEqual(rulesOf(chain('ip6', 'filter', 'FORWARD')), [
    'iifname "weave" oifname "weave"',
    'oifname "weave" ip6 daddr fd00::a02:100/120',
    'iifname "weave"',
  ]);
  const names = ['iifname "weave" udp dport 53', 'iifname "weave" tcp dport 53'];
  assert.deepEqual(rulesOf(chain('ip6', 'filter', 'INPUT', { hook: 'input' })), names);
  assert.deepEqual(rulesOf(chain('inet', 'strict', 'input', { hook: 'input' })), [
    ...names,
    'iifname "weave" icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert }',
  ]);
});
