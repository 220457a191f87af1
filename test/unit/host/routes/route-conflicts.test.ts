/** Networks that an exposed address must not take from other interfaces. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr, parseIp } from '../../../../core/ip.js';
import {
  networkFault,
  routesElsewhere,
  routesInto,
  widerRouteFault,
} from '../../../../host/routes/route-conflicts.js';

/** As `ip route` prints them: destination, interface, next hop. */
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
/** Google's cloud gives hosts addresses of 32 bits. */
const CLOUD = routes('0.0.0.0/0 ens4 10.128.0.1', '10.128.0.1/32 ens4');

test('an exposed address does not cut the host off', () => {
  const takes = (cidr: string, present = LAN, own: readonly string[] = []): string =>
    networkFault(parseCidr(cidr), present, own.map(parseCidr)) ?? '';
  assert.match(takes('192.168.1.50/24'), /reaches 192\.168\.1\.0\/24 over "eth0", so this address/);
  assert.match(
    takes('192.168.1.50/25'),
    /default gateway 192\.168\.1\.1 on "eth0" is in 192\.168\.1\.0\/25/,
  );
  const taken = /default gateway 10\.128\.0\.1/;
  assert.match(takes('10.128.0.50/20', CLOUD, ['10.128.0.5/32']), taken);
  // Other clouds have such a router beside public addresses.
  assert.equal(takes('10.128.0.50/20', CLOUD, ['198.51.100.7/32']), '');
  // The network of eth0 is the longer one, and wins; so does this one beside a VPN.
  for (const cidr of ['192.168.7.1/16', '192.168.1.130/25', '10.32.0.1/12', '172.20.0.1/16']) {
    assert.equal(takes(cidr), '', cidr);
  }
});

test('an address that nobody has asked for takes no part of a wider network', () => {
  const takes = (cidr: string): string => widerRouteFault(parseCidr(cidr), LAN) ?? '';
  assert.match(takes('10.32.0.1/12'), /part of this host's route to 10\.0\.0\.0\/8.* over "tun0"/);
  // Beside the default route, and around a network that keeps the longer prefix.
  for (const cidr of ['172.20.0.1/16', '192.168.7.1/16']) assert.equal(takes(cidr), '', cidr);
});

test('an exposed address does not take the other hosts of the mesh away', () => {
  const routers = [parseIp('10.40.1.5')];
  const takes = (...more: readonly string[]): string =>
    networkFault(parseCidr('10.32.0.1/12'), [...LAN, ...routes(...more)], [], routers) ?? '';
  assert.match(takes(), /peer 10\.40\.1\.5 is in 10\.32\.0\.0\/12, so this/);
  // The longer prefix wins.
  assert.equal(takes('10.40.0.0/16 eth0'), '');
  assert.notEqual(takes('10.41.0.0/16 eth0'), '');
});

test('what another pod network has left behind is told from networks of the host', () => {
  const [left, own] = ['10.42.1.0/24 cni0', '10.42.0.0/16 eth1'].map((line) =>
    routesInto(parseCidr('10.32.0.0/12'), routes(line)).join(),
  );
  assert.match(
    left ?? '',
    /^10\.42\.1\.0\/24 over "cni0" \(belongs to another pod network; .*reboot/,
  );
  assert.equal(own, '10.42.0.0/16 over "eth1"');
});

test('routes that lead nowhere are described, not quoted as an interface without a name', () => {
  const blackhole = routes('10.42.7.64/26');
  assert.match(
    routesInto(parseCidr('10.32.0.0/12'), blackhole).join(),
    /^10\.42\.7\.64\/26 \(a blackhole/,
  );
  const [clash] = routesElsewhere(parseCidr('10.42.7.65/12'), blackhole);
  assert.equal(clash, '10.42.7.65/12 is in 10.42.7.64/26, which this host treats as unreachable');
});
