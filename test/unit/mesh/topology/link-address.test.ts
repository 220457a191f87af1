/** Tests the encoding of link addresses in topology gossip, which legacy peers also parse. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  formatLinkAddress,
  toDiallableAddress,
  toLinkAddress,
} from '../../../../mesh/topology/link-address.ts';

const PORT = 6783;

test('IPv4 link addresses in topology gossip use the same format as in Weave Net 2', () => {
  const outboundLink = { remoteTcpAddr: '192.0.2.1:7000', outbound: true };
  const inboundLink = { remoteTcpAddr: '192.0.2.1:40123', outbound: false };
  for (const link of [outboundLink, inboundLink]) {
    assert.deepEqual(toLinkAddress(link.remoteTcpAddr, link.outbound), link);
    assert.deepEqual(formatLinkAddress(link), {
      address: link.remoteTcpAddr,
      outbound: link.outbound,
    });
  }
  assert.deepEqual(toDiallableAddress(outboundLink, PORT), '192.0.2.1:7000');
  assert.deepEqual(toDiallableAddress(inboundLink, PORT), '192.0.2.1:6783');
});

test('IPv6 link addresses are encoded so that legacy peers do not dial them', () => {
  const outboundLink = toLinkAddress('[2001:db8::7]:7000', true);
  assert.deepEqual(outboundLink, { remoteTcpAddr: '[2001:db8::7].7000', outbound: false });
  assert.deepEqual(formatLinkAddress(outboundLink), {
    address: '[2001:db8::7]:7000',
    outbound: true,
  });
  assert.deepEqual(toDiallableAddress(outboundLink, PORT), '[2001:db8::7]:7000');

  const inboundLink = toLinkAddress('[2001:db8::7]:40123', false);
  assert.deepEqual(inboundLink, { remoteTcpAddr: '[2001:db8::7]', outbound: false });
  assert.deepEqual(formatLinkAddress(inboundLink), { address: '[2001:db8::7]', outbound: false });
  assert.deepEqual(toDiallableAddress(inboundLink, PORT), '[2001:db8::7]:6783');
});

test('an invalid link address in the topology is not dialled', () => {
  const wrong = ['', 'host:1', '192.0.2.1', '[2001:db8::7].0', '[2001:db8::7].70000', '[host].1'];
  // The last address is the form used for an IPv6 link between two legacy peers.
  for (const remoteTcpAddr of [...wrong, '[2001:db8::7]:6783']) {
    for (const outbound of [true, false]) {
      assert.deepEqual(toDiallableAddress({ remoteTcpAddr, outbound }, PORT), null, remoteTcpAddr);
    }
  }
});
