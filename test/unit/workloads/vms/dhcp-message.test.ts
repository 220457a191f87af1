/**
 * Tests parsing and building DHCP messages. `DISCOVER` is what udhcpc 1.35 sends. Interoperability
 * with dnsmasq and udhcpc is covered by test/e2e/machines.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Ip } from '../../../../lib/core/ip.ts';
import { parseMac } from '../../../../lib/core/mac.ts';
import {
  buildDhcpReply,
  DhcpMessageType,
  parseDhcp,
} from '../../../../workloads/vms/dhcp-message.ts';
import { dhcpRequest } from '../../../support/traffic/dhcp.ts';

const MAC = parseMac('52:54:00:00:00:01');
const HEAD = 'ffffffffffff5254000000010800';
const IP = '450001480000000040113a9600000000ffffffff';
const UDP = '0044004301340000';
const BOOTP = `0101060012345678${'00'.repeat(20)}525400000001${'00'.repeat(202)}63825363`;
const OPTIONS = '3501013d07015254000000013902024037070103060c0f1c2a3c0c756468637020312e33352e30';
const NAME = '0c0477656231ff';
const DISCOVER = Buffer.from(HEAD + IP + UDP + BOOTP + OPTIONS + NAME, 'hex');

test('the offer for a DHCPDISCOVER includes the netmask, gateway, DNS server and MTU', () => {
  const question = parseDhcp(DISCOVER);
  assert.deepEqual(
    { ...question, clientId: Buffer.from(question.clientId).toString('hex') },
    {
      type: DhcpMessageType.discover,
      isReply: false,
      transactionId: 0x12345678,
      clientMac: MAC,
      clientAddress: null,
      requestedAddress: null,
      serverId: null,
      hostName: 'web1',
      clientId: '01525400000001',
    },
  );
  const from = { mac: parseMac('7a:00:00:00:00:01'), address: '10.32.0.1' as Ip };
  const settings = {
    prefixLength: 12,
    gateway: from.address,
    nameServer: from.address,
    domain: 'weave.local',
    mtuBytes: 1376,
  };
  const frame = Buffer.from(buildDhcpReply(question, from, '10.32.0.7' as Ip, settings));
  // The reply is unicast to the VM, from port 67 to port 68, with a valid IP checksum.
  assert.equal(frame.subarray(0, 14).toString('hex'), '5254000000017a00000000010800');
  assert.equal(frame.readUInt32BE(34), (67 << 16) | 68);
  let sum = 0;
  for (let at = 14; at < 34; at += 2) sum += frame.readUInt16BE(at);
  assert.equal((sum & 0xffff) + (sum >>> 16), 0xffff);
  const answer = parseDhcp(frame);
  assert.equal(answer.type, DhcpMessageType.offer);
  assert.equal(answer.serverId, from.address);
  const text = frame.toString('hex');
  const options = ['0104fff00000', '03040a200001', '06040a200001', '1a020560', '33040001518 0'];
  for (const option of options) assert.ok(text.includes(option.replace(' ', '')), option);
  const refusal = parseDhcp(buildDhcpReply(question, from, null, settings));
  assert.equal(refusal.type, DhcpMessageType.nak);
});

test('a truncated DHCP message is rejected', () => {
  const options = DISCOVER.indexOf('63825363', 0, 'hex') + 4;
  for (const bytes of [0, 42, 100, options - 1, options + 2, DISCOVER.length - 2]) {
    assert.throws(() => parseDhcp(DISCOVER.subarray(0, bytes)), { code: 'truncated' });
  }
});

test('the client FQDN option is read in both encodings, and overrides the hostname option', () => {
  const request = { type: DhcpMessageType.discover, mac: '52:54:00:00:00:01', hostName: 'plain' };
  const nameIn = (...value: number[]): string =>
    parseDhcp(dhcpRequest({ ...request, options: Uint8Array.of(81, value.length, ...value) }))
      .hostName;
  const name = 'web21.example.com';
  assert.equal(parseDhcp(dhcpRequest({ ...request, fqdn: name })).hostName, name);
  assert.equal(nameIn(0x01, 0, 0, ...Buffer.from(name)), name);
  assert.equal(nameIn(0x05, 0, 0, 2, ...Buffer.from('db')), 'db', 'a partial name');
  assert.equal(nameIn(0x05, 0, 0, 9, 97), 'plain', 'a truncated name');
  assert.equal(nameIn(), 'plain');
});
