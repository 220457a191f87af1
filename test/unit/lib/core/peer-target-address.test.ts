/** Tests parsing of the peer addresses that users enter. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseUnicastIpOrNull } from '../../../../lib/core/cidr-validation.ts';
import { RequestError } from '../../../../lib/core/errors.ts';
import { formatEndpoint, parseIp } from '../../../../lib/core/ip.ts';
import {
  normalizeTargetAddress,
  parseTargetAddress,
  parseTargetPort,
} from '../../../../lib/core/peer-target-address.ts';
import { fc } from '../../../support/fast-check.ts';

test('peer addresses may be a host, host:port, host:service, or IPv6 with or without brackets', () => {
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

test('different spellings of an IPv6 peer address map to the same key', () => {
  for (const text of ['2001:DB8::1', '[2001:db8::1]', '2001:db8:0:0::1', '[2001:db8::1]:0']) {
    assert.equal(normalizeTargetAddress(text), '2001:db8::1');
  }
  assert.equal(normalizeTargetAddress('[2001:DB8::1]:7000'), '[2001:db8::1]:7000');
  assert.equal(normalizeTargetAddress('no target'), 'no target');
});

test('the error for an invalid peer address shows the expected format', () => {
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

test('ambiguous and link-local IPv6 peer addresses are rejected with an explanation', () => {
  assert.throws(
    () => parseTargetAddress('2001:db8::1:6783'),
    new RegExp(
      ': use \\[2001:db8::1\\]:6783 if 6783 is a port, ' +
        'or \\[2001:db8::1:6783\\] if it is part of the IPv6 address$',
    ),
  );
  assert.equal(parseTargetAddress('[2001:db8::1:6783]').ip, '2001:db8::1:6783');
  for (const text of ['fe80::1', '[fe80::1]:6783', 'fe80::1%eth0', '[fe80::1%eth0]:1']) {
    assert.throws(() => parseTargetAddress(text), /link-local addresses are not supported/);
  }
});

test('any formatted endpoint parses as a peer address', async () => {
  const isHost = (text: string): boolean =>
    parseUnicastIpOrNull(text) !== null && !/^(0|::)/.test(text);
  const ip = fc.oneof(fc.ipV4(), fc.ipV6()).filter(isHost).map(parseIp);
  await fc.assert(
    fc.property(ip, fc.integer({ min: 1, max: 65535 }), (address, port) => {
      fc.pre(!/^fe[89ab]/.test(address));
      const target = parseTargetAddress(formatEndpoint({ ip: address, port }));
      assert.deepEqual([target.ip, target.port], [address, `${port}`]);
    }),
  );
});

test('a normalised peer address can be parsed again, even if its last group looks like a port', () => {
  for (const text of ['[2001:db8::1:6783]', '2001:db8:0:0:0:0:1:6783', '[2001:db8::1:6783]:0']) {
    const { ip, port } = parseTargetAddress(normalizeTargetAddress(text));
    assert.deepEqual([ip, port], ['2001:db8::1:6783', null], text);
  }
});

test('the port of a peer address is null if it is missing, zero or a service name', () => {
  for (const text of ['host1', 'host1:0', 'host1:http', '2001:db8::7', 'no target:1']) {
    assert.equal(parseTargetPort(text), null, text);
  }
  assert.equal(parseTargetPort('[2001:db8::7]:443'), 443);
});
