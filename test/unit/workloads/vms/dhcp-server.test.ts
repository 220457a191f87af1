/** Tests which host answers a VM's DHCP request, when it answers, and with which address. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Ip } from '../../../../lib/core/ip.ts';
import type { Mac } from '../../../../lib/core/mac.ts';
import { type DhcpMessage, DhcpMessageType } from '../../../../workloads/vms/dhcp-message.ts';
import { DhcpServer } from '../../../../workloads/vms/dhcp-server.ts';

const OWN = '10.32.0.1' as Ip;
const OTHER = '10.32.0.2' as Ip;
const A = '10.32.0.7' as Ip;
const B = '10.32.0.8' as Ip;
const VM_MAC = 0x525400112233 as Mac;

/**
 * Sends a DHCP message to a new server, and returns the server's actions during the next 500 ms.
 */
function ask(
  question: Partial<DhcpMessage>,
  {
    held = [] as Ip[],
    heldLater = [] as Ip[],
    lost = [] as Ip[],
    isBeside = true,
    own = OWN as Ip | null,
  } = {},
  then: Partial<DhcpMessage> | null = null,
): string[] {
  const server = new DhcpServer({
    serverAddress: () => own,
    allocatedAddresses: (clientMac) => (clientMac === VM_MAC ? held : []),
    isAddressLost: (address) => lost.includes(address),
  });
  const message = {
    type: DhcpMessageType.discover,
    isReply: false,
    transactionId: 1,
    clientMac: VM_MAC,
    clientAddress: null,
    requestedAddress: null,
    serverId: null,
    hostName: '',
    clientId: new Uint8Array(),
  };
  const actions: string[] = [];
  const listen = (moment: string): void => {
    for (let action = server.pollAction(); action !== null; action = server.pollAction()) {
      const about = action.type === 'obtain' ? action.wanted : action.address;
      actions.push(`${moment}: ${action.type} ${about ?? 'none'}`);
    }
  };
  server.handleMessage({ ...message, ...question }, isBeside, 0);
  listen('at once');
  if (then !== null) server.handleMessage({ ...message, ...then }, isBeside, 100);
  listen('then');
  held.push(...heldLater);
  server.handleTimeout(499);
  listen('too early');
  server.handleTimeout(500);
  listen('later');
  assert.equal(server.nextTimeoutMs(), Infinity);
  return actions;
}

const request = (rest: Partial<DhcpMessage>) => ({ type: DhcpMessageType.request, ...rest });

test('the host that holds the DHCP lease replies immediately, wherever the VM is running', () => {
  for (const isBeside of [true, false]) {
    assert.deepEqual(ask({}, { held: [A], isBeside }), [`at once: answer ${A}`]);
    assert.deepEqual(ask({ requestedAddress: B }, { held: [A, B], isBeside }), [
      `at once: answer ${B}`,
    ]);
    const renewal = request({ clientAddress: A });
    assert.deepEqual(ask(renewal, { held: [A], isBeside }), [`at once: answer ${A}`]);
  }
});

test('a VM without a lease gets an address from the host it runs on after a delay, unless it selects another DHCP server', () => {
  assert.deepEqual(ask({ requestedAddress: A }), [`later: obtain ${A}`]);
  assert.deepEqual(ask({}, { isBeside: false }), []);
  assert.deepEqual(ask({}, {}, request({ requestedAddress: A, serverId: OTHER })), []);
  assert.deepEqual(ask({}, {}, {}), ['later: obtain none'], 'the VM retransmits its request');
  assert.deepEqual(ask(request({ requestedAddress: A })), [`later: obtain ${A}`]);
});

test("a DHCPREQUEST for the wrong address gets a NAK only from the selected server, or from the VM's own host if it holds the lease", () => {
  const after = request({ requestedAddress: B });
  assert.deepEqual(ask(after, { held: [A] }), ['at once: answer none']);
  assert.deepEqual(ask(after, { held: [A], isBeside: false }), []);
  assert.deepEqual(ask(request({ requestedAddress: B, serverId: OWN })), ['at once: answer none']);
});

test('a DHCP lease is not renewed if its address was given up because of a conflict', () => {
  const taken = { held: [A], lost: [A] };
  assert.deepEqual(ask(request({ clientAddress: A }), taken), ['at once: answer none']);
  assert.deepEqual(ask({ requestedAddress: A }, taken), [`later: obtain ${A}`]);
  const declined = { type: DhcpMessageType.decline, requestedAddress: A, serverId: OWN };
  assert.deepEqual(ask(declined, { held: [A] }), [`at once: declined ${A}`]);
});

test('a host without an overlay address does not answer DHCP requests', () => {
  assert.deepEqual(ask({}, { held: [A], own: null }), []);
});

test("only a message from the VM's own port can free its address", () => {
  const release = { type: DhcpMessageType.release, clientAddress: A };
  const decline = { type: DhcpMessageType.decline, requestedAddress: A };
  assert.deepEqual(ask(release, { held: [A] }), [`at once: released ${A}`]);
  assert.deepEqual(ask(release, { held: [B] }), []);
  for (const forged of [release, decline]) {
    assert.deepEqual(ask(forged, { held: [A], isBeside: false }), []);
  }
});

test('a retransmitted DHCPDISCOVER keeps the address that its first copy obtained meanwhile', () => {
  assert.match(ask({}, { heldLater: [A] }).join(), /: obtain 10\.32\.0\.7$/);
});
