/** Tests reading interfaces and routes from the real kernel. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  readLinks,
  readRoutes,
  setFixedBridgeMtu,
} from '../../../../host/linux/ip-configurator.ts';
import type { LinkState } from '../../../../host/linux/link-state.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { requireNetns } from '../../../support/requirements.ts';
import { addNetns } from '../../lib/sys/netns-lab.ts';

function find(links: readonly LinkState[], name: string): LinkState {
  const link = links.find((candidate) => candidate.name === name);
  assert.ok(link !== undefined, name);
  return link;
}

test('readLinks returns the attributes of a bridge, its ports and their veth peers', (t) => {
  if (!requireNetns(t)) return;
  const host = addNetns(t, 'h');
  const pod = addNetns(t, 'p');
  host.ip('link', 'add', 'br0', 'type', 'bridge', 'stp_state', '0', 'mcast_snooping', '1');
  host.ip(
    'link',
    'add',
    'port',
    'mtu',
    '1400',
    'type',
    'veth',
    'peer',
    'inside',
    'netns',
    pod.name,
  );
  host.ip('link', 'add', 'near', 'type', 'veth', 'peer', 'far');
  host.ip('link', 'set', 'port', 'master', 'br0', 'alias', 'c1', 'up');
  host.ip('link', 'set', 'port', 'type', 'bridge_slave', 'hairpin', 'on');
  host.ip(
    'link',
    'set',
    'br0',
    'type',
    'bridge',
    'nf_call_iptables',
    '1',
    'nf_call_ip6tables',
    '1',
  );
  for (const address of ['10.1.1.1/24', '10.1.1.2/24'])
    host.ip('addr', 'add', address, 'dev', 'br0');
  host.ip('addr', 'add', '10.1.2.1/24', 'scope', 'link', 'dev', 'br0');

  const links = readLinks(netnsHandle(host.path));
  const bridge = find(links, 'br0');
  assert.deepEqual(
    { ...bridge, index: 0, mac: bridge.mac.length },
    {
      index: 0,
      name: 'br0',
      kind: 'bridge',
      mac: 17,
      mtu: 1400,
      up: false,
      carrier: false,
      master: null,
      peerIndex: null,
      peerName: null,
      peerNetnsId: null,
      hairpin: false,
      alias: '',
      isRestricted: false,
      multicastSnooping: true,
      filtersPackets: true,
      isMulticastRouter: false,
      isIsolated: false,
      isFloodingOff: false,
      group: 0,
      addresses: [parseCidr('10.1.1.1/24'), parseCidr('10.1.1.2/24')],
    },
  );
  const inside = find(readLinks(netnsHandle(pod.path)), 'inside');
  const port = find(links, 'port');
  assert.deepEqual(
    [port.kind, port.master, port.mtu, port.up, port.alias, port.hairpin, port.peerIndex],
    ['veth', 'br0', 1400, true, 'c1', true, inside.index],
  );
  assert.equal(port.peerName, null);
  assert.equal(typeof port.peerNetnsId, 'number');
  assert.deepEqual([find(links, 'near').peerName, find(links, 'near').peerNetnsId], ['far', null]);
});

test('readRoutes returns the routes in the main table with their interfaces and gateways', (t) => {
  if (!requireNetns(t)) return;
  const host = addNetns(t, 'r');
  for (const name of ['eth0', 'eth1']) {
    host.ip('link', 'add', name, 'type', 'veth', 'peer', `${name}x`);
    host.ip('link', 'set', name, 'up');
  }
  host.ip('addr', 'add', '10.1.1.1/24', 'dev', 'eth0');
  host.ip('addr', 'add', '10.2.1.1/24', 'dev', 'eth1');
  host.ip('route', 'add', 'default', 'via', '10.1.1.9');
  host.ip('route', 'add', '10.3.0.1', 'via', '10.2.1.9');
  host.ip('route', 'add', 'unreachable', '10.4.0.0/16');
  const hops = ['nexthop', 'via', '10.2.1.8', 'nexthop', 'via', '10.1.1.8'];
  host.ip('route', 'add', '10.5.0.0/16', ...hops);
  host.ip('route', 'add', '10.6.0.0/16', 'dev', 'eth0', 'table', '77');
  assert.deepEqual(
    readRoutes(netnsHandle(host.path)),
    (
      [
        ['0.0.0.0/0', 'eth0', '10.1.1.9'],
        ['10.1.1.0/24', 'eth0', null],
        ['10.2.1.0/24', 'eth1', null],
        ['10.3.0.1/32', 'eth1', '10.2.1.9'],
        ['10.4.0.0/16', '', null],
        ['10.5.0.0/16', 'eth1', '10.2.1.8'],
        ['10.5.0.0/16', 'eth0', '10.1.1.8'],
      ] as const
    ).map(([destination, device, gateway]) => ({
      destination: parseCidr(destination),
      device,
      gateway: gateway === null ? null : parseIp(gateway),
    })),
  );
});

test('a bridge with an explicitly set MTU does not inherit a smaller MTU from its ports', (t) => {
  if (!requireNetns(t)) return;
  const host = addNetns(t, 'h');
  const there = netnsHandle(host.path);
  const mtuOf = (name: string): number => find(readLinks(there), name).mtu;
  for (const name of ['br0', 'br1']) {
    host.ip('link', 'add', name, 'type', 'bridge');
    // Pin the MTU to its current value.
    if (name === 'br1') setFixedBridgeMtu(there, name, 1500);
    host.ip('link', 'add', `${name}-1`, 'mtu', '1300', 'type', 'veth', 'peer', `${name}-2`);
    host.ip('link', 'set', `${name}-1`, 'master', name);
  }
  assert.deepEqual([mtuOf('br0'), mtuOf('br1')], [1300, 1500]);
  setFixedBridgeMtu(there, 'br1', 65521);
  assert.equal(mtuOf('br1'), 65521);
});
