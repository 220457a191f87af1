/** Tests which local addresses `weave join-token` prints. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { rankUnderlayAddresses } from '../../../cli/io/underlay-address.ts';

const chooseUnderlayAddress = (...args: Parameters<typeof rankUnderlayAddresses>) =>
  rankUnderlayAddresses(...args)[0] ?? null;

const ipv4 = (address: string) => ({
  address,
  netmask: '255.255.255.0',
  mac: '02:00:00:00:00:01',
  family: 'IPv4' as const,
  internal: false,
  cidr: `${address}/24`,
});
/** Interfaces for a management controller, a storage network, a LAN and Wi-Fi. */
const INTERFACES = {
  idrac: [ipv4('169.254.0.2')],
  eth0: [ipv4('10.9.0.5')],
  eth1: [ipv4('192.0.2.7')],
  wlan0: [ipv4('198.51.100.7')],
};
const HEAD =
  'Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n';
const route = (name: string, destination: string, metric: number, mask: string): string =>
  `${name}\t${destination}\t010200C0\t0003\t0\t0\t${metric}\t${mask}\t0\t0\t0   \n`;
const ipv4Only = (routes: string) => ({ route: routes, ipv6_route: '', if_inet6: '' });

test("the host's advertised address is taken from the interface with the lowest-metric default route", () => {
  const routes =
    HEAD +
    route('wlan0', '00000000', 600, '00000000') +
    route('eth0', '00000000', 0, '00000080') +
    route('eth1', '00000000', 100, '00000000');
  assert.equal(chooseUnderlayAddress(INTERFACES, ipv4Only(routes)), '192.0.2.7');
  assert.equal(chooseUnderlayAddress(INTERFACES, ipv4Only(HEAD)), '10.9.0.5');
  assert.equal(chooseUnderlayAddress({ idrac: INTERFACES.idrac }, ipv4Only('')), '169.254.0.2');
  assert.equal(chooseUnderlayAddress({ weave: [ipv4('10.32.0.1')] }, ipv4Only(HEAD)), null);
});

test('the host advertises a stable IPv6 address when it has no IPv4 default route', () => {
  // eth1 has a temporary, a stable global and a link-local address.
  const if_inet6 = `
20010db8000000001c9a5ab7cd0e1f22 02 40 00 01     eth1
20010db800000000021122fffe334455 02 40 00 00     eth1
fe80000000000000021122fffe334455 02 40 20 80     eth1
fd000000000000000000000000000007 04 40 00 80  docker0
00000000000000000000000000000001 01 80 10 80       lo
`;
  const zeros = '0'.repeat(32);
  const via = (device: string, flags: string): string =>
    `${zeros} 00 ${zeros} 00 fe80${'0'.repeat(27)}1 00000400 00000001 00000000 ${flags} ${device}\n`;
  const ipv6_route = via('lo', '00200200') + via('eth1', '00000003');
  const tables = { route: HEAD, ipv6_route, if_inet6 };
  assert.equal(chooseUnderlayAddress({}, tables), '2001:db8::211:22ff:fe33:4455');
  assert.equal(chooseUnderlayAddress(INTERFACES, tables), '2001:db8::211:22ff:fe33:4455');
  const both = { ...tables, route: HEAD + route('eth1', '00000000', 100, '00000000') };
  assert.equal(chooseUnderlayAddress(INTERFACES, both), '192.0.2.7');
});

test('a bridge that has the default route is an uplink, unless it is the overlay bridge', () => {
  const interfaces = { 'br-lan': [ipv4('192.0.2.7')], weave: [ipv4('10.32.0.1')] };
  const choose = (device: string) =>
    chooseUnderlayAddress(interfaces, ipv4Only(HEAD + route(device, '00000000', 0, '00000000')));
  assert.deepEqual(['br-lan', 'weave'].map(choose), ['192.0.2.7', null]);
});

test('a Vagrant machine advertises its host-only address too, but no container network', () => {
  const interfaces = {
    docker0: [ipv4('172.17.0.1')],
    eth1: [ipv4('192.168.56.10')],
    eth0: [ipv4('10.0.2.15')],
    'flannel.1': [ipv4('10.244.0.0')],
    idrac: INTERFACES.idrac,
    weave: [ipv4('10.32.0.1')],
  };
  const tables = ipv4Only(HEAD + route('eth0', '00000000', 0, '00000000'));
  assert.deepEqual(rankUnderlayAddresses(interfaces, tables), ['10.0.2.15', '192.168.56.10']);
});
