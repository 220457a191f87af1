/** Tests planning the bridge setup from the host's existing interfaces. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  type BridgeSetupPlan,
  type HostInterfaceSnapshot,
  planBridgeMacChange,
  planBridgeSetup,
} from '../../../../host/bridge/bridge-plan.ts';
import {
  planNeighbourTableLimitIncrease,
  planNeighbourTableLimitRestore,
} from '../../../../host/bridge/sysctls.ts';
import type { LinkState } from '../../../../host/linux/link-state.ts';
import { link } from '../linux/links.ts';

const PEER_MAC = '82:00:00:00:00:01';

const bridgeLink = (fields: Partial<LinkState> = {}): LinkState =>
  link({ name: 'weave', mac: PEER_MAC, kind: 'bridge', ...fields });

function plan(
  links: LinkState[],
  mtu: number | null = null,
  facts: Partial<HostInterfaceSnapshot> = {},
): BridgeSetupPlan {
  return planBridgeSetup(
    { bridge: 'weave', mtu, peerMac: PEER_MAC },
    { links, ownsTap: false, hasPacketCapture: () => false, ...facts },
  );
}

test('a missing bridge is created with the default MTU', () => {
  const { changes, adoptsExistingBridge, mtuBytes } = plan([]);
  assert.equal(adoptsExistingBridge, false);
  assert.equal(mtuBytes, 1376);
  assert.deepEqual(changes, [{ addBridge: 'weave', mac: PEER_MAC, mtu: 1376 }]);
});

test('an existing bridge keeps its MTU unless one is configured or it exceeds the maximum', () => {
  assert.equal(plan([bridgeLink()]).mtuBytes, 1500);
  assert.equal(plan([bridgeLink()], 1400).mtuBytes, 1400);
  const huge = plan([bridgeLink({ mtu: 65535 })]);
  assert.equal(huge.mtuBytes, 65521);
  assert.equal(huge.adoptsExistingBridge, true);
  assert.deepEqual(huge.changes, []);
  assert.deepEqual(huge.warnings, []);
});

test('orphaned workload veths are attached to a newly created bridge', () => {
  const { changes } = plan([
    link({ name: 'vethwepl0000001', kind: 'veth', alias: 'cni:weave:pod:eth0' }),
    link({ name: 'vethwepl0000002', master: 'other', kind: 'veth' }),
    link({ name: 'veth1', kind: 'veth' }),
    // Two ports of Docker containers, and the container-side veth of a container that is about to
    // start.
    link({ name: 'vethwed1234abcd', kind: 'veth' }),
    link({ name: 'vethwl1234abcde', kind: 'veth' }),
    link({ name: 'vethweg1234abcd', kind: 'veth' }),
  ]);
  assert.deepEqual(
    changes.slice(1),
    ['vethwepl0000001', 'vethwed1234abcd', 'vethwl1234abcde'].map((name, index) => ({
      setLink: name,
      master: 'weave',
      hairpin: index === 0,
      up: true,
    })),
  );
});

test('a leftover Weave Net 2 router interface is removed unless it is attached to another bridge', () => {
  const port = (master: string | null, other: string): LinkState =>
    link({
      name: 'vethwe-bridge',
      index: 7,
      kind: 'veth',
      peerName: other,
      master,
    });
  const capture = plan([bridgeLink(), port('weave', 'vethwe-pcap')]);
  assert.deepEqual(capture.linkIndexesToRemove, [7]);
  assert.deepEqual(capture.warnings, []);
  const datapath = plan([bridgeLink(), port('weave', 'vethwe-datapath')]);
  assert.deepEqual(datapath.linkIndexesToRemove, [7]);
  assert.equal(datapath.warnings.length, 1);
  assert.deepEqual(plan([port(null, 'vethwe-pcap')]).linkIndexesToRemove, [7]);
  assert.deepEqual(plan([port('other', 'vethwe-pcap')]).linkIndexesToRemove, []);
});

test('bridge setup fails if another device has the same name or another router is running', () => {
  const code = (wanted: string) => (error: { code: string }) => error.code === wanted;
  const kind = (other: string) => [bridgeLink({ kind: other })];
  assert.throws(() => plan(kind('openvswitch')), code('bridge-type-differs'));
  assert.throws(() => plan(kind('openvswitch')), /weave reset/);
  assert.throws(() => plan(kind('dummy')), code('bridge-name-taken'));
  const tap = link({ name: 'vethwe-tap', carrier: true });
  assert.throws(() => plan([tap]), code('router-running'));
  plan([tap], null, { ownsTap: true });
  // A persistent TAP device has no carrier unless a process has it open.
  plan([link({ name: 'vethwe-tap', carrier: false })]);
  const capture = link({ name: 'vethwe-pcap' });
  assert.throws(
    () => plan([capture], null, { hasPacketCapture: () => true }),
    code('router-running'),
  );
  plan([capture]);
});

test('the bridge MAC address is set explicitly only if it is wrong or may have been inherited from a port', () => {
  const options = { bridge: 'weave', peerMac: PEER_MAC };
  const set = [{ setLink: 'weave', mac: PEER_MAC }];
  assert.deepEqual(planBridgeMacChange(options, []), set);
  assert.deepEqual(planBridgeMacChange(options, [bridgeLink({ mac: '82:00:00:00:00:99' })]), set);
  assert.deepEqual(
    planBridgeMacChange(options, [bridgeLink()]),
    set,
    "the bridge would inherit its first port's MAC",
  );
  const port = link({ name: 'vethwepl1', mac: '82:00:00:00:00:77', master: 'weave' });
  // Setting the MAC address flushes the host's neighbour cache, so it must not be set needlessly.
  assert.deepEqual(planBridgeMacChange(options, [bridgeLink(), port]), []);
  const source = { ...port, mac: PEER_MAC };
  assert.deepEqual(
    planBridgeMacChange(options, [bridgeLink(), source]),
    set,
    "the bridge has inherited a port's MAC",
  );
  assert.deepEqual(planBridgeMacChange({ ...options, peerMac: '83:00:00:00:00:01' }, []), []);
});

test('the neighbour table limits are raised above the defaults and never lowered', () => {
  const raised = (thresh2: string | null, thresh3: string | null): string[] =>
    planNeighbourTableLimitIncrease((key) => (key.endsWith('2') ? thresh2 : thresh3)).map((pair) =>
      pair.join(' '),
    );
  assert.deepEqual(
    raised('512', '1024'),
    ['ipv4', 'ipv6'].flatMap((family) => [
      `net/${family}/neigh/default/gc_thresh2 33281`,
      `net/${family}/neigh/default/gc_thresh3 66561`,
    ]),
  );
  assert.equal(raised('512', '262144').length, 2);
  assert.deepEqual(raised('131072', '262144'), []);
  assert.deepEqual(raised(null, null), []);
  const former = (value: string) =>
    planNeighbourTableLimitRestore((key) => (key.endsWith('2') ? value : null));
  assert.deepEqual(former('33281')[0], ['net/ipv4/neigh/default/gc_thresh2', '512']);
  for (const value of ['512', '32768', '40000', '65536']) assert.deepEqual(former(value), []);
});
