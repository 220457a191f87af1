/** Tests detection of conflicts between an exposed subnet and the host's existing routes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  describeAddressConflicts,
  describeOverlappingRoutes,
  findConflictWithSupernetRoute,
  findSubnetConflict,
} from '../../../../host/routes/route-conflicts.ts';
import { parseCidr, parseIp } from '../../../../lib/core/ip.ts';

/** Parses routes written as "destination interface [gateway]". */
const routes = (...lines: readonly string[]) =>
  lines.map((line) => {
    const [destination = '', device = '', gateway] = line.split(' ');
    return {
      destination: parseCidr(destination),
      device,
      gateway: gateway === undefined ? null : parseIp(gateway),
    };
  });

const LAN = routes('0.0.0.0/0 eth0 192.168.1.1', '192.168.1.0/24 eth0', '10.0.0.0/8 tun0');
/** Routes on Google Cloud, which assigns /32 addresses to hosts. */
const CLOUD = routes('0.0.0.0/0 ens4 10.128.0.1', '10.128.0.1/32 ens4');

test('exposing a subnet is rejected if it overlaps the LAN or contains the default gateway', () => {
  const conflict = (cidr: string, present = LAN, own: readonly string[] = []): string =>
    findSubnetConflict(parseCidr(cidr), present, own.map(parseCidr)) ?? '';
  assert.match(
    conflict('192.168.1.50/24'),
    /reaches 192\.168\.1\.0\/24 over "eth0", so this address/,
  );
  assert.match(
    conflict('192.168.1.50/25'),
    /default gateway 192\.168\.1\.1 on "eth0" is in 192\.168\.1\.0\/25/,
  );
  const taken = /default gateway 10\.128\.0\.1/;
  assert.match(conflict('10.128.0.50/20', CLOUD, ['10.128.0.5/32']), taken);
  // Other clouds use such a private gateway together with a public host address.
  assert.equal(conflict('10.128.0.50/20', CLOUD, ['198.51.100.7/32']), '');
  // These are allowed: the more specific eth0 route still wins, the gateway is unaffected, or only
  // a wider VPN route overlaps.
  for (const cidr of ['192.168.7.1/16', '192.168.1.130/25', '10.32.0.1/12', '172.20.0.1/16']) {
    assert.equal(conflict(cidr), '', cidr);
  }
});

test('a conflict is reported if an automatically assigned subnet shadows part of an existing route', () => {
  const conflict = (cidr: string): string =>
    findConflictWithSupernetRoute(parseCidr(cidr), LAN) ?? '';
  assert.match(
    conflict('10.32.0.1/12'),
    /overlaps this host's route to 10\.0\.0\.0\/8.* over "tun0"/,
  );
  // Overlapping the default route, or containing a more specific route, is not a conflict.
  for (const cidr of ['172.20.0.1/16', '192.168.7.1/16']) assert.equal(conflict(cidr), '', cidr);
});

test('exposing a subnet is rejected if it contains the underlay address of a peer', () => {
  const routers = [parseIp('10.40.1.5')];
  const conflict = (...more: readonly string[]): string =>
    findSubnetConflict(parseCidr('10.32.0.1/12'), [...LAN, ...routes(...more)], [], routers) ?? '';
  assert.match(conflict(), /peer 10\.40\.1\.5 is in 10\.32\.0\.0\/12, so this/);
  // A more specific route keeps the peer reachable.
  assert.equal(conflict('10.40.0.0/16 eth0'), '');
  assert.notEqual(conflict('10.41.0.0/16 eth0'), '');
});

test('a route conflict message says when the route was left behind by another pod network', () => {
  const [left, own] = ['10.42.1.0/24 cni0', '10.42.0.0/16 eth1'].map((line) =>
    describeOverlappingRoutes(parseCidr('10.32.0.0/12'), routes(line)).join(),
  );
  assert.match(
    left ?? '',
    /^10\.42\.1\.0\/24 over "cni0" \(belongs to another pod network; .*reboot/,
  );
  assert.equal(own, '10.42.0.0/16 over "eth1"');
});

test('a conflicting blackhole route is described without an interface name', () => {
  const blackhole = routes('10.42.7.64/26');
  assert.match(
    describeOverlappingRoutes(parseCidr('10.32.0.0/12'), blackhole).join(),
    /^10\.42\.7\.64\/26 \(a blackhole/,
  );
  const [clash] = describeAddressConflicts(parseCidr('10.42.7.65/12'), blackhole);
  assert.equal(
    clash,
    'address 10.42.7.65/12 is in 10.42.7.64/26, which this host treats as unreachable',
  );
});

test('a subnet that has a blackhole route is refused without an interface name', () => {
  const conflict = findSubnetConflict(parseCidr('10.42.7.65/26'), routes('10.42.7.64/26'));
  assert.match(conflict ?? '', /this host treats 10\.42\.7\.64\/26 as unreachable/);
});

test('an IPv6 subnet may contain the LAN, whose more specific route keeps the gateway reachable', () => {
  const lan = routes('::/0 eth0 fd00:0:0:1::1', 'fd00:0:0:1::/64 eth0');
  const own = [parseCidr('fd00:0:0:1::7/64')];
  assert.equal(findSubnetConflict(parseCidr('fd00::1/48'), lan, own), null);
});

test('an IPv6 route is described with its prefix length, even if that is 32', () => {
  assert.deepEqual(describeOverlappingRoutes(parseCidr('fd00::/64'), routes('fd00::/32 eth0')), [
    'fd00::/32 over "eth0"',
  ]);
});

test("a VPN's two /1 routes overlap neither a range nor an address", () => {
  const vpn = routes('0.0.0.0/1 tun0 10.8.0.1', '128.0.0.0/1 tun0 10.8.0.1');
  assert.deepEqual(describeOverlappingRoutes(parseCidr('10.32.0.0/12'), vpn), []);
  assert.deepEqual(describeAddressConflicts(parseCidr('172.30.0.1/16'), vpn), []);
});
