/** Addresses of other routers as users write them. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import fc from 'fast-check';
import { RequestError } from '../../../core/errors.js';
import { toMachineIp } from '../../../core/host-cidr.js';
import { formatEndpoint, parseIp } from '../../../core/ip.js';
import { parseTargetAddress, targetKey } from '../../../core/target-address.js';

test('targets: host, host:port, service names, IPv6 with and without brackets', () => {
  const cases: readonly (readonly [string, string, string | null])[] = [
    ['host1', 'host1', null],
    ['host1.example.com:6783', 'host1.example.com', '6783'],
    ['10.1.2.3', '10.1.2.3', null],
    ['10.1.2.3:7000', '10.1.2.3', '7000'],
    ['10.1.2.3:0', '10.1.2.3', null],
    ['host1:http', 'host1', 'http'],
    ['2001:db8::1', '2001:db8::1', null],
    ['[2001:db8::1]:6783', '2001:db8::1', '6783'],
    ['2001:db8:0:1:a:b:c:6783', '2001:db8:0:1:a:b:c:6783', null],
  ];
  for (const [text, host, port] of cases) {
    const target = parseTargetAddress(text);
    assert.deepEqual([target.text, target.host, target.port], [text, host, port]);
  }
});

test('an IPv6 target is the same however it is written', () => {
  for (const text of ['2001:DB8::1', '[2001:db8::1]', '2001:db8:0:0::1', '[2001:db8::1]:0']) {
    assert.equal(targetKey(text), '2001:db8::1');
  }
  assert.equal(targetKey('[2001:DB8::1]:7000'), '[2001:db8::1]:7000');
  assert.equal(targetKey('no target'), 'no target');
});

test('errors for invalid targets name the expected form', () => {
  for (const text of [
    '',
    ':6783',
    'host:',
    'host:67:83',
    '[]:1',
    'host:70000',
    'a:-1',
    ...['a,b', 'a b', '192.0.2.300', '10.1.2', '192.0.2.1/24', '[host1]:1', '[192.0.2.1]:1'],
  ]) {
    assert.throws(
      () => parseTargetAddress(text),
      (error) =>
        error instanceof RequestError &&
        error.message === `invalid peer name "${text}", should be host[:port]`,
      text,
    );
  }
});

test('IPv6 addresses that mean something else than they say are refused with a remedy', () => {
  assert.throws(
    () => parseTargetAddress('2001:db8::1:6783'),
    /: write \[2001:db8::1\]:6783, or \[2001:db8::1:6783\] for that address$/,
  );
  assert.equal(parseTargetAddress('[2001:db8::1:6783]').ip, '2001:db8::1:6783');
  for (const text of ['fe80::1', '[fe80::1]:6783', 'fe80::1%eth0', '[fe80::1%eth0]:1']) {
    assert.throws(() => parseTargetAddress(text), /link-local addresses are not supported/);
  }
});

test('endpoints of routers are targets', () => {
  const isHost = (text: string): boolean => toMachineIp(text) !== null && !/^(0|::)/.test(text);
  const ip = fc.oneof(fc.ipV4(), fc.ipV6()).filter(isHost).map(parseIp);
  fc.assert(
    fc.property(ip, fc.integer({ min: 1, max: 65535 }), (address, port) => {
      fc.pre(!/^fe[89ab]/.test(address));
      const target = parseTargetAddress(formatEndpoint({ ip: address, port }));
      assert.deepEqual([target.ip, target.port], [address, `${port}`]);
    }),
  );
});
